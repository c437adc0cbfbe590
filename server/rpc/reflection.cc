#include "server/rpc/reflection.h"

#include <google/protobuf/descriptor.h>
#include <google/protobuf/descriptor.pb.h>
#include <google/protobuf/unknown_field_set.h>

#include "absl/status/status.h"

namespace paramo::rpc {
namespace {

namespace pb = google::protobuf;

// Field numbers. gRPC's library has the generated messages but no header for
// them, and a second copy would clash with it.
enum Question { kFileByName = 3, kFileBySymbol = 4, kListServices = 7 };
enum Answer { kOriginal = 2, kFiles = 4, kServices = 6, kError = 7 };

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
  const pb::DescriptorPool& pool = *pb::DescriptorPool::generated_pool();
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
