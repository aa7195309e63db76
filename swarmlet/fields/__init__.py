"""Reading JSON that others wrote: clients, registries, engines, users.

    document = Field(parse_json(data))
    size = document["layers"].items()[0]["size"].integer(least=0)

`reader.py` has `Field`, one value with its place in the document: each question about it returns a
checked Python value, or says what is wrong and where: `layers[0].size: must be a whole number, not
'big'`. `Fields` is an object of Docker's API: names in any case, and it knows which of its fields
nobody has read, so that a document of our own can refuse a misspelt one. `records.py` makes frozen
records of a whole document and writes them back. `errors.py` has the error that all of them raise,
and so does whatever checks a value that a user gave. `jsontext.py` has `parse_json`, and
`values.py` reads paths and `USER:GROUP`.

How strict a reader is, its questions say: text and numbers are required unless they have a default,
a list or an object that is not given is an empty one unless it is `required()`, and unknown fields
are passed over unless `done()` is called.

The package is pure, and imports nothing that takes time: `swarmlet-oci` lives for milliseconds.
"""
