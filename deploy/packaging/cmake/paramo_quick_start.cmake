# paramo_start_quickly(TARGET [SHARED_ABSEIL] [LINKED_CURL])
#   In a build with tests, links gRPC, protobuf and Abseil statically. A test run
#   starts these programs several thousand times, and loading the fifty shared
#   libraries is half of each start. Distributed builds have no tests, and keep
#   the shared libraries, so that they get the system's security updates.
#   SHARED_ABSEIL: the program exchanges Abseil's objects with its modules.
#   LINKED_CURL: the program loads libcurl at its start instead of its first use.
function(paramo_start_quickly target)
  if(NOT (PARAMO_BUILD_TESTS AND PARAMO_LLD AND CMAKE_BUILD_TYPE STREQUAL Release))
    return()
  endif()
  get_target_property(grpc gRPC::grpc LOCATION)
  get_filename_component(folder ${grpc} DIRECTORY)
  set(archives grpc++_reflection grpc++ grpc gpr upb address_sorting re2 protobuf)
  list(TRANSFORM archives REPLACE ".+" "${folder}/lib\\0.a")
  foreach(archive ${archives})
    if(NOT EXISTS ${archive})
      return()
    endif()
  endforeach()
  if(NOT SHARED_ABSEIL IN_LIST ARGN)
    file(GLOB abseil ${folder}/libabsl_*.a)
  endif()
  if(NOT LINKED_CURL IN_LIST ARGN)
    if(NOT TARGET paramo_lazy_curl)
      add_library(paramo_lazy_curl OBJECT ${PROJECT_SOURCE_DIR}/tests/kit/lazy_curl.cc)
      target_link_libraries(paramo_lazy_curl PRIVATE CURL::libcurl ${CMAKE_DL_LIBS})
    endif()
    target_link_libraries(${target} PRIVATE paramo_lazy_curl)
  endif()
  # LLD takes each symbol from the first library that has it, even from one that
  # precedes the objects, and then drops the shared libraries as unused.
  set_target_properties(${target} PROPERTIES LINKER_TYPE LLD)
  target_link_options(${target} PRIVATE -Wl,--as-needed ${archives} ${abseil})
  target_link_libraries(${target} PRIVATE gRPC::grpc)  # names what the archives need
endfunction()
