"""WebAssembly modules as the commands of containers."""
