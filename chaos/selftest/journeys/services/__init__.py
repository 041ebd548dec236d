"""The journeys of each core service. A module lists them in `JOURNEYS`."""
