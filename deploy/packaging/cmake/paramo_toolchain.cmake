# Language level, warnings, and the flags that replicas' bit-identity rests on.

option(PARAMO_BUILD_TESTS "Build tests, test tools and benchmarks" ON)
option(PARAMO_PCH "Use precompiled headers" ON)
option(PARAMO_FUZZ "Build tests/fuzz with libFuzzer (clang only)" OFF)
set(PARAMO_SANITIZE "" CACHE STRING "Sanitizers to build with: address,undefined or thread")

set(CMAKE_CXX_STANDARD 23)
set(CMAKE_CXX_SCAN_FOR_MODULES OFF)  # there are none, and the scan preprocesses every file
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/bin)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()

# -pthread for every file: protobuf's target adds it, and a precompiled header
# made without it would not be used.
add_compile_options(-Wall -Wextra -fno-omit-frame-pointer -pthread)
# Debian's Abseil includes <ciso646>, which has a #warning.
add_compile_options(-Wno-cpp)
# Everything is position-independent, for the Python module. Without this GCC
# inlines no function that another library might replace, not even within its file.
add_compile_options(-fno-semantic-interposition)

# Rows must come out bit-identical on every replica, so the compiler may not
# fuse a*b+c on its own (-ffp-contract=off), and every rule uses an explicit
# fused multiply-add, which x86-64-v3 and NEON guarantee. Binaries check
# the processor at start (common/base/cpu_guard.cc).
add_compile_options(-ffp-contract=off)
if(CMAKE_SYSTEM_PROCESSOR MATCHES "x86_64|AMD64")
  add_compile_options(-march=x86-64-v3)
  set(PARAMO_ANY_PROCESSOR -march=x86-64)  # for code that runs before the check
elseif(CMAKE_SYSTEM_PROCESSOR MATCHES "aarch64|arm64")
  # Checksums use CRC32 and PMULL, and GCC inlines Highway's NEON only with
  # +crypto. With x86's signed char, both architectures read text alike.
  add_compile_options(-march=armv8-a+crc+crypto -fsigned-char)
  add_compile_options(-Wno-psabi)  # notes about GCC 9 and older
  set(PARAMO_ANY_PROCESSOR -march=armv8-a)
else()
  message(FATAL_ERROR "Paramo needs x86-64 or 64-bit Arm, not ${CMAKE_SYSTEM_PROCESSOR}")
endif()

if(CMAKE_CXX_COMPILER_ID MATCHES "Clang")
  add_compile_options(-Wthread-safety -Werror=thread-safety)
endif()

# GCC collects its garbage only above 896 MiB plus 25%. That saves a tenth of its
# time, does not change its output, and fits the memory that deploy/lib.sh allows.
add_compile_options($<$<COMPILE_LANG_AND_ID:CXX,GNU>:--param=ggc-min-heapsize=917504>
  $<$<COMPILE_LANG_AND_ID:CXX,GNU>:--param=ggc-min-expand=25>)

if(PARAMO_SANITIZE)
  add_compile_options(-fsanitize=${PARAMO_SANITIZE} -fno-sanitize-recover=all)
  add_link_options(-fsanitize=${PARAMO_SANITIZE})
  # With GCC's shared runtimes, UBSan ignores log_path when ASan is also loaded.
  if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND PARAMO_SANITIZE MATCHES address)
    string(APPEND CMAKE_EXE_LINKER_FLAGS " -static-libasan -static-libubsan")
  endif()
endif()

if(PARAMO_FUZZ)
  add_compile_options(-fsanitize=fuzzer-no-link)
endif()

find_program(PARAMO_CCACHE ccache)
if(PARAMO_CCACHE)
  # The sloppiness is what lets ccache work together with precompiled headers.
  # In depend mode, a cache miss does not run the preprocessor a second time.
  # With the base directory, all checkouts share their objects.
  set(ccache_settings CCACHE_DEPEND=1 CCACHE_BASEDIR=${PROJECT_SOURCE_DIR}
    CCACHE_SLOPPINESS=pch_defines,time_macros,include_file_mtime,include_file_ctime)
  if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
    add_compile_options(-fpch-preprocess)
    # For an unknown compiler, a precompiled header depends on its sources' dates.
    list(APPEND ccache_settings CCACHE_COMPILERTYPE=gcc)
  endif()
  set(CMAKE_CXX_COMPILER_LAUNCHER ${CMAKE_COMMAND} -E env ${ccache_settings} ${PARAMO_CCACHE})
endif()
