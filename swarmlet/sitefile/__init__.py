"""The site file: all settings of a swarm in one YAML document.

    table.py     each setting once: its key, its flag, its field in the API and its form
    settings.py  reads and checks the document, and writes it; the API takes the same as JSON
    changes.py   how two sets of settings differ, for a plan and for drift
    loading.py   from a file with variables to settings, with the line of each mistake
    schema.py    the JSON Schema, for editors

api/cluster/sitesettings.py applies settings, and a hub rolls them out (addons/fleet/settings.py).

What always holds
    - A section that a document lacks is left alone. One that it has is complete, except that
      `swarm` and `volumes` leave alone the keys that they lack.
    - No answer and no message has the value of a secret setting.
"""
