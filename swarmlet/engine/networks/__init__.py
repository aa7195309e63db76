"""The networks, addresses and published ports of the engine's containers."""
