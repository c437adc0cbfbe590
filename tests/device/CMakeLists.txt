# One executable tests the CPU models, the device code on an emulator, and the
# same code on real GPUs. LD_LIBRARY_PATH decides which modules it loads.
add_executable(device_test EXCLUDE_FROM_ALL kernels_test.cc models_test.cc
  ../unit/worker/compute/compute_test.cc)
add_dependencies(tests device_test)
target_link_libraries(device_test PRIVATE
  paramo::worker_model paramo::common_codec paramo_test_main)
target_compile_options(device_test PRIVATE ${PARAMO_QUICK_OPTIONS})
_paramo_make_pch_owner(paramo_test_pch <gtest/gtest.h> <gmock/gmock.h>)
_paramo_pch(device_test paramo_test_pch)
_paramo_unity(device_test)

# The kernels of paramo.torch, for the PyTorch test device. They need no CUDA.
add_library(paramo_emulated_batch MODULE EXCLUDE_FROM_ALL emulated_batch.cc)
add_dependencies(tests paramo_emulated_batch)
target_link_libraries(paramo_emulated_batch PRIVATE paramo::common_base)
set_target_properties(paramo_emulated_batch PROPERTIES
  LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/python/paramo)

function(paramo_device_test name filter)
  paramo_add_test(NAME ${name} COMMAND device_test --gtest_filter=${filter})
  set_tests_properties(${name} PROPERTIES TIMEOUT ${PARAMO_TEST_TIMEOUT} ${ARGN})
endfunction()

# Runs the Python tests of this directory that match `filter`.
function(paramo_device_pytest name filter label)
  if(NOT TARGET paramo_python)
    return()
  endif()
  paramo_add_test(NAME ${name} COMMAND ${Python_EXECUTABLE} -B -m pytest -q -rs
    -p no:cacheprovider -k "${filter}" ${CMAKE_CURRENT_SOURCE_DIR})
  set_tests_properties(${name} PROPERTIES LABELS ${label} TIMEOUT ${PARAMO_TEST_TIMEOUT}
    SKIP_REGULAR_EXPRESSION "\n[0-9]+ skipped, [0-9]+ deselected in ")
  set_property(TEST ${name} PROPERTY ENVIRONMENT
    PYTHONPATH=${PROJECT_BINARY_DIR}/python PARAMO_BIN=${PROJECT_BINARY_DIR}/bin ${ARGN})
endfunction()

paramo_device_test(device.Cpu Cpu* LABELS unit)
paramo_device_test(gpu.OneDevice One/* LABELS gpu SKIP_REGULAR_EXPRESSION SKIPPED)
paramo_device_test(gpu.TwoDevices Two/* LABELS gpu SKIP_REGULAR_EXPRESSION SKIPPED)
paramo_device_pytest(device.HostOnly hostonly python)
paramo_device_pytest(gpu.Training "not hostonly and not emulated" gpu)
if(NOT PARAMO_HAS_NCCL)
  message(STATUS "The device emulator is left out: it needs the headers of CUDA and NCCL")
  return()
endif()

# Both modules and the emulator in one library, with Thrust's host backend.
set(emulator ${PROJECT_BINARY_DIR}/emulator)
# Thrust binds references to null tags. The coverage calls measure each thread.
set_source_files_properties(emulated_launch.cu PROPERTIES LANGUAGE CXX
  COMPILE_DEFINITIONS THRUST_DEVICE_SYSTEM=THRUST_DEVICE_SYSTEM_CPP
  COMPILE_OPTIONS "-fno-sanitize=null;-fsanitize-coverage=trace-pc")
add_library(device_emulator MODULE EXCLUDE_FROM_ALL
  emulated_cuda.cc emulated_nccl.cc emulated_launch.cu
  ${PROJECT_SOURCE_DIR}/common/cuda/runtime_exports.cc)
add_dependencies(device_test device_emulator)
list(TRANSFORM CUDAToolkit_INCLUDE_DIRS APPEND /cccl OUTPUT_VARIABLE cccl)
target_include_directories(device_emulator SYSTEM PRIVATE ${cccl})
target_compile_options(device_emulator PRIVATE ${PARAMO_QUICK_OPTIONS})
target_link_libraries(device_emulator PRIVATE
  paramo_cuda_objects paramo_nccl_objects PkgConfig::OPENBLAS)
set_target_properties(device_emulator PROPERTIES
  OUTPUT_NAME paramo_cuda LIBRARY_OUTPUT_DIRECTORY ${emulator})
file(MAKE_DIRECTORY ${emulator})
foreach(alias libparamo_nccl.so libcuda.so.1)
  file(CREATE_LINK libparamo_cuda.so ${emulator}/${alias} SYMBOLIC)
endforeach()

paramo_device_test(device.Emulated One/*:Two/*:Emulated/* LABELS unit
  ENVIRONMENT LD_LIBRARY_PATH=${emulator} FAIL_REGULAR_EXPRESSION SKIPPED)
paramo_device_pytest(device.EmulatedTraining "not hostonly" python
  LD_LIBRARY_PATH=${emulator})
