"""The half of a suite's exploration that runs in the explorer's process. The other is in_process/pytest_plugin.

extensions/explorer/README.md walks through both. These terms are used throughout:

- A *case* is one test, as pytest has collected it.
- Its *ordinary run* is the first one, without faults, and the only one that pytest reports. All others are *reruns*.
- Its *body* is the test function. Only requests of the body are traced and get faults; those of fixtures are spared.
- A *step* is one executed line of the test function.
- A *unit of work* is an HTTP request, or a step outside of one.
- A *site* is the nearest line of the application that tells a request from others, together with its operation.
- A *shared fixture* has a wider scope than a function.

Each module uses the next: `explorer` answers pytest, `suite_search` chooses a test, `case_search` chooses its plan,
`judged_runner` decides whether a failure counts, `runner` runs the test once, and `pytest_process` talks to pytest.
"""
