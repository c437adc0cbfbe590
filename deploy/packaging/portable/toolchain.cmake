# Compiles for glibc 2.28 with the packages of conda.txt, and ignores the host's libraries.
set(prefix $ENV{PARAMO_TOOLCHAIN})
set(CMAKE_CXX_COMPILER ${prefix}/bin/${CMAKE_HOST_SYSTEM_PROCESSOR}-conda-linux-gnu-g++)
set(CMAKE_PREFIX_PATH ${prefix})
set(CMAKE_IGNORE_PREFIX_PATH / /usr)
set(ENV{PKG_CONFIG_PATH} ${CMAKE_CURRENT_LIST_DIR}/pkgconfig)

set(CMAKE_CXX_FLAGS_INIT "-isystem ${prefix}/include -ffunction-sections -fdata-sections")
foreach(kind EXE MODULE SHARED)
  set(CMAKE_${kind}_LINKER_FLAGS_INIT
    "-L${prefix}/lib -Wl,-rpath,${prefix}/lib,--as-needed,--gc-sections,-z,relro,-z,now")
endforeach()
# Later versions of glibc have these in the C library itself.
set(CMAKE_CXX_STANDARD_LIBRARIES_INIT "-pthread -ldl -lrt")
