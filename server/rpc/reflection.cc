#include "server/rpc/reflection.h"

#include <google/protobuf/descriptor.h>
#include <google/protobuf/descriptor.pb.h>
#include <google/protobuf/text_format.h>
#include <google/protobuf/unknown_field_set.h>

#include "absl/status/status.h"
#include "common/base/check.h"

namespace paramo::rpc {
namespace {

namespace pb = google::protobuf;

// Field numbers. gRPC's library has the generated messages but no header for
// them, and a second copy would clash with it.
enum Question { kFileByName = 3, kFileBySymbol = 4, kListServices = 7 };
enum Answer { kOriginal = 2, kFiles = 4, kServices = 6, kError = 7 };

constexpr char kHealthFile[] = R"(
  name: "grpc/health/v1/health.proto" package: "grpc.health.v1" syntax: "proto3"
  message_type {
    name: "HealthCheckRequest"
    field { name: "service" number: 1 type: TYPE_STRING }
  }
  message_type {
    name: "HealthCheckResponse"
    field { name: "status" number: 1 type_name: "ServingStatus" }
    enum_type {
      name: "ServingStatus"
      value { name: "UNKNOWN" number: 0 }
      value { name: "SERVING" number: 1 }
      value { name: "NOT_SERVING" number: 2 }
      value { name: "SERVICE_UNKNOWN" number: 3 }
    }
  }
  service {
    name: "Health"
    method { name: "Check" input_type: "HealthCheckRequest"
             output_type: "HealthCheckResponse" }
    method { name: "Watch" input_type: "HealthCheckRequest"
             output_type: "HealthCheckResponse" server_streaming: true }
  })";

// The program's generated files, and the health service, which has none.
const pb::DescriptorPool& KnownFiles() {
  static const auto* const pool = [] {
    auto* made = new pb::DescriptorPool(pb::DescriptorPool::generated_pool());
    pb::FileDescriptorProto health;
    PARAMO_CHECK(pb::TextFormat::ParseFromString(kHealthFile, &health));
    made->BuildFile(health);
    return made;
  }();
  return *pool;
}

std::string EncodeFields(const pb::UnknownFieldSet& fields) {
  std::string bytes;
  fields.SerializeToString(&bytes);
  return bytes;
}

std::string EncodeField(int number, const std::string& value) {
  pb::UnknownFieldSet fields;
  fields.AddLengthDelimited(number, value);
  return EncodeFields(fields);
}

// Null gives the error NOT_FOUND.
std::string DescribeFile(const pb::FileDescriptor* file) {
  if (file == nullptr) {
    pb::UnknownFieldSet error;
    error.AddVarint(1, static_cast<int>(absl::StatusCode::kNotFound));
    error.AddLengthDelimited(2, "no such file or symbol");
    return EncodeField(kError, EncodeFields(error));
  }
  pb::FileDescriptorProto proto;
  file->CopyTo(&proto);
  return EncodeField(kFiles, EncodeField(1, proto.SerializeAsString()));
}

std::string AnswerQuestion(const std::vector<std::string>& services,
                           const pb::UnknownFieldSet& request) {
  const pb::DescriptorPool& pool = KnownFiles();
  for (int i = 0; i < request.field_count(); ++i) {
    const pb::UnknownField& field = request.field(i);
    if (field.type() != pb::UnknownField::TYPE_LENGTH_DELIMITED) continue;
    // The pool's search takes quadratic time in the length of a dotted name.
    const std::string name(field.length_delimited().substr(0, 256));
    if (field.number() == kFileByName) {
      return DescribeFile(pool.FindFileByName(name));
    }
    if (field.number() == kFileBySymbol) {
      return DescribeFile(pool.FindFileContainingSymbol(name));
    }
    if (field.number() == kListServices) {
      std::string list;
      for (const std::string& service : services) {
        list += EncodeField(1, EncodeField(1, service));
      }
      return EncodeField(kServices, list);
    }
  }
  return DescribeFile(nullptr);
}

}  // namespace

std::string Reflect(const std::vector<std::string>& services,
                    const std::string& request) {
  pb::UnknownFieldSet fields;
  if (!fields.ParseFromString(request)) return DescribeFile(nullptr);
  return EncodeField(kOriginal, request) + AnswerQuestion(services, fields);
}

}  // namespace paramo::rpc
