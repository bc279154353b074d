"""Conversion between Python values and their stored form, which is JSON with tags (`graft.plan.tags`)."""
