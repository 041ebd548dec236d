"""What the simulator adds for each service, in a folder that is named like the service's workload.

simulation.py  `SIMULATED_WORKLOAD`: a workload that runs only in the simulator
"""
