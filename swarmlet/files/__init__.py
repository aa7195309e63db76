"""Files that survive a power cut, and trees of files that other programs made.

Nodes run on SD cards and lose their power without a warning, and images and containers hold files
that cannot be trusted. Both need care that is easily forgotten at one place of fifty, so it is
written once.

The life of a file. Its new text is written beside it, synced, put in its place by a rename, and the
directory is synced. A reader finds the old text or the new one, whole. A tree is removed
without following a link, however deep it is and whatever its modes are.

malloc.py and tarheaders.py make it cheaper to move many bytes and many files.
urls.py takes the passwords out of what is shown. sparse.py finds the zeros that need not be
written. spares.py keeps room for a full disk. bounded.py reads a user's file up to a limit.

All of it is synchronous and waits for the disk: call it in a worker thread. Standard library alone.
"""
