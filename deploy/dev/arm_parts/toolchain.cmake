# Cross-compiles for 64-bit Arm. deploy/dev/arm sets ARM_WORK to its directory.
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR aarch64)
set(CMAKE_CXX_COMPILER $ENV{ARM_WORK}/tools/aarch64-conda-linux-gnu-g++)
set(PARAMO_OLDEST_GCC 15)  # see install_arm_compiler in deploy/lib.sh
set(CMAKE_LIBRARY_ARCHITECTURE aarch64-linux-gnu)
set(CMAKE_SYSROOT $ENV{ARM_WORK}/system)
set(CMAKE_CROSSCOMPILING_EMULATOR $ENV{ARM_WORK}/tools/run)
set(CMAKE_FIND_ROOT_PATH_MODE_PROGRAM NEVER)
foreach(kind LIBRARY INCLUDE PACKAGE)
  set(CMAKE_FIND_ROOT_PATH_MODE_${kind} ONLY)
endforeach()
set(ENV{PKG_CONFIG_SYSROOT_DIR} ${CMAKE_SYSROOT})
set(ENV{PKG_CONFIG_LIBDIR}
  ${CMAKE_SYSROOT}/usr/lib/aarch64-linux-gnu/pkgconfig:${CMAKE_SYSROOT}/usr/share/pkgconfig)
# Otherwise CMake and pybind11 ask the host's Python for these.
file(GLOB Python_INCLUDE_DIR ${CMAKE_SYSROOT}/usr/include/python3.*)
set(PYTHON_MODULE_EXTENSION .so)
