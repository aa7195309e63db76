"""What is in an image: its files, its packages, and their known vulnerabilities.

The problem: a plant has to say which software it runs, and which of it has known vulnerabilities,
on a site that may never see the internet. So an image is looked at from its archive alone, and the
vulnerabilities come from an export of OSV (https://osv.dev) that was copied there.

    filesystem.py        layers become the files that a container sees
    filesystem.py     the archive of `image save` becomes images, in one pass
    packages.py     files become packages: dpkg, apk, Python, npm
    rpm.py          the same of rpm, whose database has three forms
    gobuildinfo.py   what Go's linker writes into each program
    sbom.py    packages become an SPDX or a CycloneDX document
    ecosystems.py   how OSV calls where a package comes from, and the order of versions there
    osv.py          records of vulnerabilities: the packages that have them, and how bad they are
    osv.py     which packages a scan has not checked, and why
    osvdatabase.py      where the records are: a folder or a web server
    diff.py  two images beside each other

It runs in the command line, not in the daemon, which gives out the archive. What always holds:

1. Nothing of an image is run, unpacked or written to the disk, but for rpm's SQLite database.
2. Memory grows with the number of files and the size of package databases, not with the image.
3. A package that cannot be read is an error and not left out: a list with gaps looks complete.

sbom.py and osv.py need the extra `swarmlet[scan]`.
"""
