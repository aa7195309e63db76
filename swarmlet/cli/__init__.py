"""The command line: an HTTP client of the daemon's socket, with Docker's verbs and tables.

The life of a command
    entry.py     what the console script calls: finds the command in table.py, imports its module
                 and no other, and reads a plain line by what the command declares
    declare.py   commands, options and arguments as data, in click's words
    main.py      click's side, made of the same data: for lines that are not plain, and so for all
                 that is wrong with one
    help.py   the texts of --help, made of the same data
    app.py       the App that holds the client, and the boundary that turns every error into one
                 line: exit 2 for usage, 1 for the rest
    run.py   what run, create and exec do
    output.py    tables, --format, -q; swarmlet/docker/template.py has Go's templates
    convergence.py  when a service has converged, and the lines that tell                  (pure)
    watch.py  polls and draws, redrawn on a terminal, plain lines in a pipe

What always holds
    - Nothing is decided here: the daemon validates, and its words are shown as they are.
    - A usual command is done as soon as docker's: it loads neither click nor re, json, typing or
      dataclasses, each of which takes as long as the rest. A test names the modules.
    - Output for programs (`-q`, `--format json`, pipes) has no colour and no redrawing.
"""
