// gRPC's reflection, through which tools such as grpcurl learn the services.
#pragma once

#include <array>
#include <string>
#include <vector>

namespace paramo::rpc {

// Both versions have the same messages.
inline constexpr std::array kReflectionPaths = {
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"};

// Returns the ServerReflectionResponse to a ServerReflectionRequest. Errors are
// part of the response. `services` have their package in their names.
std::string Reflect(const std::vector<std::string>& services,
                    const std::string& request);

}  // namespace paramo::rpc
