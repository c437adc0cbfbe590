#include "common/tls/issued.h"

#include <algorithm>
#include <filesystem>

#include "absl/strings/escaping.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tls/authority_files.h"

namespace paramo::tls {
namespace {

std::filesystem::path RecordOf(const std::string& authority) {
  return std::filesystem::path(authority) / "issued";
}

}  // namespace

absl::Status StartRecord(const std::string& authority) {
  return WritePemFile(RecordOf(authority) / "complete",
                      "This record begins with the authority's creation.\n");
}

bool IsRecordComplete(const std::string& authority) {
  return FileExists(RecordOf(authority) / "complete");
}

absl::Status RecordCertificate(const std::string& authority,
                               const Identity& identity, X509* certificate) {
  const ASN1_INTEGER* serial = X509_get0_serialNumber(certificate);
  const std::string hex = absl::BytesToHexString(
      {reinterpret_cast<const char*>(ASN1_STRING_get0_data(serial)),
       static_cast<size_t>(ASN1_STRING_length(serial))});
  const std::filesystem::path path =
      RecordOf(authority) / absl::StrCat(identity.ToString(), "@", hex, ".crt");
  if (FileExists(path)) return absl::OkStatus();
  return WritePemFile(path, ToPem(PEM_write_bio_X509, certificate));
}

absl::StatusOr<std::vector<std::string>> ListRecorded(
    const std::string& authority, const Identity& identity) {
  const std::filesystem::path record = RecordOf(authority);
  const std::string prefix = identity.ToString() + "@";
  std::vector<std::string> paths;
  std::error_code error;
  for (std::filesystem::directory_iterator entry(record, error), end;
       !error && entry != end; entry.increment(error)) {
    const std::filesystem::path& path = entry->path();
    if (path.filename().string().starts_with(prefix) &&
        path.extension() == ".crt") {
      paths.push_back(path);
    }
  }
  if (error && error != std::errc::no_such_file_or_directory) {
    return ErrnoStatus(error.value(),
                       "cannot list " + Printable(record.string()));
  }
  std::ranges::sort(paths);
  return paths;
}

}  // namespace paramo::tls
