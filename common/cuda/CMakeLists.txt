paramo_library(common/cuda COLD
  SOURCES module.cc
  DEPS paramo::common_base
  PRIVATE_DEPS ${CMAKE_DL_LIBS})

if(PARAMO_HAS_NCCL)
  paramo_cuda_module(paramo_nccl SOURCES dedicated_thread.cc nccl_communicator.cc
    DEPS ${NCCL_LIBRARY})
  target_include_directories(paramo_nccl_objects SYSTEM PUBLIC ${NCCL_INCLUDE_DIR})
endif()
