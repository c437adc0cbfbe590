paramo_library(worker/compute
  SOURCES cpu_compute.cc device_group.cc tensor_buffer.cc tensor_transfers.cc
  DEPS paramo::common_base paramo::common_cuda paramo::common_threads
  PRIVATE_DEPS paramo::common_codec PkgConfig::OPENBLAS)

# For the worker's program. It runs as early as paramo_cpu_guard.
add_library(paramo_openblas_start OBJECT openblas_start.cc)
target_compile_options(paramo_openblas_start PRIVATE -fno-sanitize=all ${PARAMO_ANY_PROCESSOR})
target_link_libraries(paramo_openblas_start PRIVATE PkgConfig::OPENBLAS)

if(PARAMO_HAS_CUDA)
  add_library(paramo_any_cublas OBJECT cuda/any_cublas.cc)
  target_include_directories(paramo_any_cublas SYSTEM PRIVATE ${CUDAToolkit_INCLUDE_DIRS})
  set(cublas CUDA::cublas)
  if(PARAMO_CUDA_PORTABLE)
    set(cublas paramo_any_cublas)
  endif()
  paramo_cuda_module(paramo_cuda SOURCES cuda/cuda_device.cc DEPS ${cublas})
  paramo_cuda_source(paramo_cuda cuda/launch.cu)
  paramo_cuda_source(paramo_cuda ../../common/cuda/batch_module.cu)
endif()
