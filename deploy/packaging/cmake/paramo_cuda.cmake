# Sets PARAMO_HAS_CUDA and PARAMO_HAS_NCCL. Only modules that are loaded at run
# time link NVIDIA's libraries (common/cuda/module.h).
set(PARAMO_CUDA AUTO CACHE STRING "Build the CUDA modules: AUTO, ON or OFF")
set(PARAMO_CUDA_ARCHITECTURES 75 CACHE STRING
  "Compute capabilities in ascending order; the last is also embedded as PTX")
option(PARAMO_CUDA_PORTABLE "The modules load beside the libraries of CUDA 12 and 13" OFF)
set(PARAMO_HAS_CUDA OFF)
set(PARAMO_HAS_NCCL OFF)
string(TOUPPER "${PARAMO_CUDA}" cuda_mode)
if(cuda_mode STREQUAL OFF)
  return()
elseif(NOT cuda_mode MATCHES "^(AUTO|ON)$")
  message(FATAL_ERROR "PARAMO_CUDA is `${PARAMO_CUDA}`; expected AUTO, ON or OFF")
endif()

find_package(CUDAToolkit 12 QUIET)
set(cuda_error "CUDA toolkit 12 or later with cuBLAS was not found; set CUDAToolkit_ROOT")
set(cuda_failed TRUE)
if(CUDAToolkit_FOUND AND CUDAToolkit_NVCC_EXECUTABLE AND TARGET CUDA::cublas)
  # CUDA 13 supports GCC only up to 15, so the .cu files may need an older compiler.
  set(hosts ${CMAKE_CXX_COMPILER} g++-15 g++-14 g++-13 g++-12)
  if(DEFINED ENV{NVCC_CCBIN})
    set(hosts $ENV{NVCC_CCBIN})
  endif()
  list(JOIN hosts ", " names)
  set(cuda_error "nvcc works with none of ${names}; set NVCC_CCBIN to a compiler that it supports")
  foreach(host IN LISTS hosts)
    set(PARAMO_NVCC ${CUDAToolkit_NVCC_EXECUTABLE} -ccbin ${host})
    execute_process(COMMAND ${PARAMO_NVCC} -x cu -E /dev/null
      RESULT_VARIABLE cuda_failed OUTPUT_QUIET ERROR_QUIET)
    if(NOT cuda_failed)
      break()
    endif()
  endforeach()
endif()
if(cuda_failed)
  if(cuda_mode STREQUAL ON)
    message(FATAL_ERROR "PARAMO_CUDA is ON, but: ${cuda_error}")
  endif()
  message(STATUS "Building without CUDA: ${cuda_error}")
  return()
endif()
set(PARAMO_HAS_CUDA ON)

find_path(NCCL_INCLUDE_DIR nccl.h HINTS ${CUDAToolkit_INCLUDE_DIRS})
cmake_path(GET CUDA_cublas_LIBRARY PARENT_PATH cublas_dir)
find_library(NCCL_LIBRARY nccl HINTS ${CUDAToolkit_LIBRARY_DIR} ${cublas_dir})
if(NCCL_INCLUDE_DIR AND NCCL_LIBRARY)
  file(STRINGS ${NCCL_INCLUDE_DIR}/nccl.h nccl_nonblocking REGEX ncclInProgress)
endif()
if(nccl_nonblocking)
  set(PARAMO_HAS_NCCL ON)
elseif(PARAMO_CUDA_PORTABLE)
  message(FATAL_ERROR "PARAMO_CUDA_PORTABLE needs NCCL 2.14 or later")
else()
  message(STATUS "Building without NCCL: version 2.14 or later was not found")
endif()

# paramo_cuda_module(paramo_x SOURCES ... DEPS ...)
#   bin/libparamo_x.so, and paramo_x_objects, which the tests link against an
#   emulator instead of DEPS.
function(paramo_cuda_module name)
  cmake_parse_arguments(ARG "" "" "SOURCES;DEPS" ${ARGN})
  add_library(${name}_objects OBJECT ${ARG_SOURCES})
  target_include_directories(${name}_objects SYSTEM PUBLIC ${CUDAToolkit_INCLUDE_DIRS})
  target_link_libraries(${name}_objects PUBLIC paramo::common_base)
  add_library(${name} MODULE $<TARGET_OBJECTS:${name}_objects>
    ${PROJECT_SOURCE_DIR}/common/cuda/runtime_exports.cc)
  target_link_libraries(${name} PRIVATE paramo::common_base ${ARG_DEPS})
  if(PARAMO_CUDA_PORTABLE)
    # The runtime of CUDA 12 also works with the drivers of CUDA 13.
    target_link_libraries(${name} PRIVATE CUDA::cudart_static)
    # PyTorch's global symbols must not replace the module's own.
    set(exports ${PROJECT_BINARY_DIR}/cuda_module.map)
    file(CONFIGURE OUTPUT ${exports} CONTENT "{ global: Paramo*; local: *; };\n")
    target_link_options(${name} PRIVATE -Wl,--version-script=${exports})
  else()
    target_link_libraries(${name} PRIVATE CUDA::cudart)
  endif()
  set_target_properties(${name} PROPERTIES
    LIBRARY_OUTPUT_DIRECTORY ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}
    INSTALL_RPATH_USE_LINK_PATH ON)
  if(NOT PARAMO_SANITIZE)
    target_link_options(${name} PRIVATE -Wl,--no-undefined)
  endif()
endfunction()

# Adds a .cu file to `target`. The file and its headers are C++20, the newest
# standard of nvcc. CMake's CUDA language would link the module with nvcc's older
# host compiler and its C++ library.
function(paramo_cuda_source target source)
  foreach(arch ${PARAMO_CUDA_ARCHITECTURES})
    list(APPEND code -gencode=arch=compute_${arch},code=sm_${arch})
    set(ptx -gencode=arch=compute_${arch},code=compute_${arch})
  endforeach()
  get_filename_component(name ${source} NAME)
  set(object ${CMAKE_CURRENT_BINARY_DIR}/${name}.o)
  add_custom_command(OUTPUT ${object} DEPENDS ${source} DEPFILE ${object}.d VERBATIM
    COMMAND ${PARAMO_NVCC} -std=c++20 -O1 --fmad=false ${code} ${ptx}
      --expt-relaxed-constexpr -Werror=cross-execution-space-call -Xcompiler=-fPIC -I${PROJECT_SOURCE_DIR}
      -MD -MF ${object}.d -c ${CMAKE_CURRENT_SOURCE_DIR}/${source} -o ${object})
  target_sources(${target} PRIVATE ${object})
endfunction()
