"""Images: what containers are made of, stored by digest and shared between nodes.

The problem: a box at the edge must start its tasks with no registry in reach, must not fill its
disk, and must not believe bytes because of where they came from. So every node has a content store;
an image that is in one of them is in the cluster.

The formats are the OCI image specification 1.1 and Docker's schema 2. Nothing here knows of nodes,
services or the wire: a peer is a `BlobSource`, what must stay is a set of pinned digests.

The life of an image
--------------------

    ingest.py       it comes in: from a root file system, an archive, a peer or a registry (pull.py)
    blobs.py        each blob is hashed while it is written, synced, and only then gets its name
    catalogfile.py  the manifest is read, the platform chosen, and the image added to catalog.py
    unpacker.py     when a container first needs it, each layer is unpacked once (layers.py)
    store.py        peers read its blobs, and pins keep it. Without a pin or a tag garbage.py
                    removes it, unless a user brought it without one

A tag is resolved once, where the service is created; what travels in specs is the digest of the
manifest (or of the index, where nodes of several platforms each take their own from it). What
Docker calls the image's id is the digest of the configuration.

Invariants
----------

1. A file in blobs/ matched its digest when it was stored, and is durable.
2. An image in the catalog was whole when it came. When the disk loses a blob later, the image is
   incomplete (is_complete), never wrong, and fetching it again brings just that blob. The
   same holds of one whose layers were unpacked straight from a peer and never stored (peers.py).
3. A layer that is half unpacked is never used: not after a crash (rename at the end), not after a
   power cut (the marker `settled`, see layers.py).
4. Nothing is removed that a pin, a tag, or an open operation needs.
5. No byte of a stranger's tar is followed outside of its layer (extract.py), and none costs more
   than its bound: documents 4 MiB, headers 1 MiB, entries, bytes, depth, and a reserve of the disk.
6. Memory does not grow with an image: about 2 MiB for each transfer or unpacking under way.

Files
-----

Formats (pure): reference.py, manifest.py, config.py, document.py, tarstream.py, compression.py.
The disk (in worker threads): blobs.py, layers.py, unpack.py, extract.py, archive.py.
The store (Trio): store.py, with transfer.py, ingest.py, export.py, builds.py, hosted.py, peers.py.
Registries (loaded on first use): registry.py, pull.py, push.py, lookup.py, auth.py, endpoint.py.
The HTTP client for the internet: http.py, with proxies.py, tunnels.py and downloading.py.

Where we differ
---------------

- Layers get the attributes of directories that their tar leaves out from the layers below (Docker
  makes them root's, mode 0755), and whiteouts with nothing to hide are left out (overlayfs would
  show them).
- Device nodes in layers are left out. Docker makes them.
- A layer is usable before it is on the disk, and thrown away when power fails in between.

Left out: encrypted layers, Docker's schema 1, layers of Windows, running images whose digests are
not SHA-256 (the registry stores them), lazy pulling, signatures.
"""
