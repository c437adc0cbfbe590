"""`python -m paramo.check_gpu` compares the GPU code with the CPU.

It prints a report; see docs/train/gpu.md. The modules of this package are not
an API. The tests in tests/device share them.
"""
