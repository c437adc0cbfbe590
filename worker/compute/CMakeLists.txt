paramo_library(worker/compute
  SOURCES cpu_compute.cc device_group.cc
  DEPS paramo::common_base paramo::common_cuda
  PRIVATE_DEPS paramo::common_codec PkgConfig::OPENBLAS)

if(PARAMO_HAS_CUDA)
  paramo_cuda_module(paramo_cuda SOURCES cuda/cuda_device.cc DEPS CUDA::cublas)
  paramo_cuda_source(paramo_cuda cuda/launch.cu)
endif()
