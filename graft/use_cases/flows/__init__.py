"""Loading flows, and preparing their params, code and environment for a run or a deployment."""
