"""What is in an image: its files, its packages, and their known vulnerabilities.

The problem: a plant has to say which software it runs, and which of it has known vulnerabilities,
on a site that may never see the internet. So an image is looked at from its archive alone, and the
vulnerabilities come from an export of OSV (https://osv.dev) that was copied there.

    filesystem.py   reads the archive of `image save` into the files that a container sees
    packages.py     finds the packages of dpkg, apk, Python and npm; rpm.py and gobuildinfo.py more
    sbom.py         writes them as an SPDX or a CycloneDX document
    ecosystems.py   OSV's name for each source of packages, and the order of its versions
    osv.py          matches packages against vulnerability records, and says which it cannot check
    osvdatabase.py  reads those records from a directory or a web server
    diff.py         compares two images

It runs in the command line, not in the daemon, which gives out the archive. What always holds:

1. Nothing of an image is run, unpacked or written to the disk, but for rpm's SQLite database.
2. Memory grows with the number of files and the size of package databases, not with the image.
3. A package that cannot be read is an error and not left out: a list with gaps looks complete.

sbom.py and osv.py need the extra `swarmlet[scan]`.
"""
