"""The benchmark behind ``python -m peercore bench``: the native services measured beside plain-Python ones.

The package holds what ``--against FOLDER`` needs. Our own baseline, comparisons with other libraries, curves and memory
probes are in a checkout's benchmarks/ folder, whose README.md describes the method.
"""
