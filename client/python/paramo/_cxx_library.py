"""Loads `_core`, and names the remedy if the C++ library is too old for it."""

try:
    import paramo._core  # noqa: F401
except ImportError as error:
    if not any(f"`{name}_" in str(error) for name in ("GLIBCXX", "CXXABI")):
        raise
    raise ImportError(
        f"this Python loads an older C++ library than Paramo was compiled for "
        f"({error}). In a conda environment, run `conda install -c conda-forge "
        "'libstdcxx>=16'`. Otherwise, add the folder of GCC 16's libstdc++ to "
        "LD_LIBRARY_PATH, or install Paramo's wheel, which has its own.",
        name="paramo",
    ) from None
