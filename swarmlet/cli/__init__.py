"""The command line: an HTTP client of the daemon's API, with Docker's verbs and tables.

How a command runs
    entry.py    the console script: finds the command in table.py, imports only its module, and
                parses a simple command line by the command's declaration
    declare.py  commands, options and arguments as data; help.py makes --help of them
    main.py     hands all other command lines to click, which also reports usage errors
    app.py      finds the daemon (flags, variables, a context), holds its client, and turns every
                error into one line and an exit code
    manysites.py  runs a command for each site of `--sites`; siteoutput.py merges what they print

Most other files are one command or one group, and are named after it. Several commands share:
    common.py, flags.py      options and helpers; docker/parsing.py parses the values of flags
    output.py, terminal.py   tables, --format and -q; colours and progress lines
    watch.py                 shows the progress until a service has converged (stack/waiting.py)
    deployment.py            shows what stack/apply.py does
    attach.py, logstream.py  the streams of a container's process, and its logs
    archives.py, unpacking.py  tar archives to the daemon and from it

What always holds
    - Nothing is decided here: the daemon validates, and its words are shown as they are.
    - A usual command is done as soon as docker's: it loads neither click nor re, json, typing or
      dataclasses, each of which takes as long as the rest. A test names the modules.
    - Output for programs (`-q`, `--format json`, pipes) has no colour and no redrawing.
"""
