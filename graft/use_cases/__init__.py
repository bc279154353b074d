"""The use cases that the front ends share: loading flows, connecting to a service and operating on runs."""
