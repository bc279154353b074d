"""PostgreSQL as a simulated service: its server, its state and its wire protocol."""
