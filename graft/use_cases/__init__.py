"""Application logic shared by the front ends: loading flows, connecting to a service and operating on runs."""
