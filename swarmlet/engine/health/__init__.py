"""Health checks and probes: their configuration, and the checker that runs them."""
