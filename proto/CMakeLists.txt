# Messages (paramo::proto) and services (paramo::proto_grpc), generated at
# build time. Only .cc files include them: the headers cost seconds to parse.
set(protos data cluster control admin stored shard_state log_record manifest snapshot monitor rendezvous
  federated hints search serving load_plan history)
set(out ${PROJECT_BINARY_DIR}/gen)
foreach(name ${protos})
  set(stem ${out}/proto/paramo/v1/${name})
  add_custom_command(
    OUTPUT ${stem}.pb.cc ${stem}.pb.h ${stem}.grpc.pb.cc ${stem}.grpc.pb.h
    COMMAND ${CMAKE_COMMAND} -E make_directory ${out}/proto
    COMMAND ${PARAMO_PROTOC} -I ${PROJECT_SOURCE_DIR}/proto
      --cpp_out=${out}/proto --grpc_out=${out}/proto
      --plugin=protoc-gen-grpc=${PARAMO_GRPC_PLUGIN} paramo/v1/${name}.proto
    DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/paramo/v1/${name}.proto
            ${CMAKE_CURRENT_SOURCE_DIR}/paramo/v1/cluster.proto
            ${CMAKE_CURRENT_SOURCE_DIR}/paramo/v1/control.proto
            ${CMAKE_CURRENT_SOURCE_DIR}/paramo/v1/history.proto
    COMMENT "protoc ${name}.proto")
endforeach()

# Creates paramo::<name> from the files <proto><suffix> of the given protos.
function(_paramo_generated_library name suffix)
  list(TRANSFORM ARGN REPLACE ".+" "${out}/proto/paramo/v1/\\0${suffix}" OUTPUT_VARIABLE sources)
  add_library(paramo_${name} STATIC ${sources})
  add_library(paramo::${name} ALIAS paramo_${name})
  target_include_directories(paramo_${name} SYSTEM PUBLIC ${out}/proto)
  target_link_libraries(paramo_${name} PUBLIC protobuf::libprotobuf)
  # protoc gives a few file-local variables the same name in every file. For the
  # versions below, macros add a suffix to them, so that the files can be grouped.
  set(code [[
#include <google/protobuf/generated_message_reflection.h>
#define PARAMO_PASTE(a, b) a##b
#define PARAMO_SUFFIXED(a, b) PARAMO_PASTE(a, b)
#define schemas PARAMO_SUFFIXED(schemas_, PARAMO_FILE)
#define file_default_instances PARAMO_SUFFIXED(instances_, PARAMO_FILE)]])
  if(Protobuf_VERSION MATCHES "^35\\.")
    foreach(variable file_message_globals file_reflection_data _static_init2_)
      string(APPEND code "\n#define ${variable} PARAMO_SUFFIXED(${variable}, PARAMO_FILE)")
    endforeach()
  elseif(NOT Protobuf_VERSION VERSION_LESS 3.22)
    return()
  endif()
  set_target_properties(paramo_${name} PROPERTIES UNITY_BUILD ${PARAMO_UNITY}
    UNITY_BUILD_BATCH_SIZE 0 UNITY_BUILD_UNIQUE_ID PARAMO_FILE
    UNITY_BUILD_CODE_BEFORE_INCLUDE "${code}")
endfunction()

# The data path uses these messages, so they are fully optimized.
_paramo_generated_library(proto_data .pb.cc data cluster shard_state log_record hints search)
paramo_compile_fully(paramo_proto_data)

_paramo_generated_library(proto .pb.cc
  history control admin stored manifest snapshot monitor rendezvous load_plan federated)
paramo_compile_quickly(paramo_proto)
set_target_properties(paramo_proto PROPERTIES UNITY_BUILD_BATCH_SIZE 5)  # for memory
target_link_libraries(paramo_proto PUBLIC paramo_proto_data)

_paramo_generated_library(proto_grpc .grpc.pb.cc
  data control admin snapshot rendezvous federated hints search)
paramo_compile_quickly(paramo_proto_grpc)
target_link_libraries(paramo_proto_grpc PUBLIC paramo_proto gRPC::grpc++ absl::synchronization)

# Serving has its own libraries. The demo's programs need only its messages.
_paramo_generated_library(proto_serving .pb.cc serving)
paramo_compile_fully(paramo_proto_serving)

_paramo_generated_library(proto_serving_grpc .grpc.pb.cc serving)
paramo_compile_quickly(paramo_proto_serving_grpc)
target_link_libraries(paramo_proto_serving_grpc PUBLIC
  paramo_proto_serving gRPC::grpc++ absl::synchronization)
set_target_properties(paramo_proto_serving_grpc PROPERTIES EXCLUDE_FROM_ALL ON)

# etcd's v3 API, the part that is used; a library of its own, for few need it.
set(stem ${out}/proto/etcd/etcd)
add_custom_command(
  OUTPUT ${stem}.pb.cc ${stem}.pb.h ${stem}.grpc.pb.cc ${stem}.grpc.pb.h
  COMMAND ${CMAKE_COMMAND} -E make_directory ${out}/proto
  COMMAND ${PARAMO_PROTOC} -I ${PROJECT_SOURCE_DIR}/proto
    --cpp_out=${out}/proto --grpc_out=${out}/proto
    --plugin=protoc-gen-grpc=${PARAMO_GRPC_PLUGIN} etcd/etcd.proto
  DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/etcd/etcd.proto
  COMMENT "protoc etcd.proto")
add_library(paramo_proto_etcd STATIC ${stem}.pb.cc ${stem}.grpc.pb.cc)
target_include_directories(paramo_proto_etcd SYSTEM PUBLIC ${out}/proto)
paramo_compile_quickly(paramo_proto_etcd)
set_target_properties(paramo_proto_etcd PROPERTIES UNITY_BUILD ${PARAMO_UNITY})
target_link_libraries(paramo_proto_etcd PUBLIC
  protobuf::libprotobuf gRPC::grpc++ absl::synchronization)
add_library(paramo::proto_etcd ALIAS paramo_proto_etcd)
