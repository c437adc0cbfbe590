#include "common/tls/authority_files.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <utility>

#include "common/base/descriptor.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::tls {

bool FileExists(const std::string& path) {
  return ::access(path.c_str(), F_OK) == 0;
}

absl::Status WritePemFile(const std::filesystem::path& path,
                          const std::string& pem) {
  std::error_code error;
  std::filesystem::create_directories(path.parent_path(), error);
  const std::string action = "cannot write " + Printable(path.string());
  if (error) return ErrnoStatus(error.value(), action);
  std::string temporary = path.string() + ".XXXXXX";
  const Descriptor file(::mkostemp(temporary.data(), O_CLOEXEC));
  if (!file.valid()) return ErrnoStatus(errno, action);
  errno = ENOSPC;  // a short write does not set it
  if (::write(file.get(), pem.data(), pem.size()) == std::ssize(pem) &&
      ::fchmod(file.get(), path.extension() == ".key" ? 0600 : 0644) == 0 &&
      ::fsync(file.get()) == 0 &&
      ::rename(temporary.c_str(), path.c_str()) == 0) {
    return absl::OkStatus();
  }
  const int cause = errno;
  ::unlink(temporary.c_str());
  return ErrnoStatus(cause, action);
}

absl::StatusOr<Owned<X509>> ReadCertificate(const std::string& path) {
  PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
  PARAMO_ASSIGN_OR_RETURN(auto chain, ParseCertificates(pem, path));
  return std::move(chain[0]);
}

}  // namespace paramo::tls
