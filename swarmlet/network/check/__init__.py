"""`net check`, which tests the paths between containers and reports what is exposed."""
