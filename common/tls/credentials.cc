#include "common/tls/credentials.h"

#include <ctime>
#include <filesystem>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tls/x509.h"

namespace paramo::tls {
namespace {

constexpr absl::Duration kClockSkewMax = absl::Minutes(1);

// Helm's certificates begin at the moment of their issue, by the clock of the
// machine that runs Helm. A process on a node whose clock is behind waits for
// that moment instead of failing. Load reports all errors.
void AwaitValidity(const std::string& directory) {
  const auto pem = ReadPemFile(directory + "/tls.crt");
  const auto chain = ParseCertificates(pem.value_or(""), "tls.crt");
  if (!chain.ok()) return;
  tm begin = {};
  ASN1_TIME_to_tm(X509_get0_notBefore(chain->front().get()), &begin);
  // OpenSSL reads this clock, which has whole seconds.
  const absl::Duration wait = absl::FromTM(begin, absl::UTCTimeZone()) -
                              absl::FromTimeT(std::time(nullptr));
  if (wait <= absl::ZeroDuration() || wait > kClockSkewMax) return;
  LogWarning(
      "waiting %s until tls.crt becomes valid; this machine's clock may be "
      "behind",
      absl::FormatDuration(wait));
  absl::SleepFor(wait + absl::Milliseconds(100));
}

}  // namespace

std::string DirectoryOf(const CredentialsPtr& credentials) {
  return credentials == nullptr ? "" : credentials->directory();
}

Credentials::Credentials(std::string directory)
    : directory_(std::move(directory)), loaded_at_(clock_.Now()) {}

absl::StatusOr<CredentialsPtr> Credentials::Open(const std::string& directory) {
  if (directory.empty()) return CredentialsPtr();
  AwaitValidity(directory);
  std::error_code error;
  CredentialsPtr credentials(
      new Credentials(std::filesystem::absolute(directory, error)));
  absl::Status status =
      error ? ErrnoStatus(error.value(), "getcwd") : credentials->Load();
  if (status.ok()) {
    const auto material = credentials->Current();
    status = material->CheckPeer(material->chain).status();
  }
  if (status.ok()) return credentials;
  return absl::InvalidArgumentError(absl::StrCat(
      "TLS directory ", Printable(directory), ": ", status.message()));
}

std::shared_ptr<const Material> Credentials::Current() {
  {
    MutexLock lock(mu_);
    if (clock_.Now() - loaded_at_ < 2 * kReloadPeriod) return current_;
  }
  Reload();
  MutexLock lock(mu_);
  return current_;
}

bool Credentials::reload_failing() const {
  MutexLock lock(mu_);
  return !last_result_.ok();
}

void Credentials::Reload() {
  {
    MutexLock lock(mu_);
    if (std::exchange(reloading_, true)) return;
  }
  const absl::Status result = Load();
  {
    MutexLock lock(mu_);
    reloading_ = false;
    loaded_at_ = clock_.Now();
    if (std::exchange(last_result_, result) == result || result.ok()) return;
  }
  LogError("cannot reload %s, keeping the previous certificates: %s",
           Printable(directory_), result.message());
}

absl::Status Credentials::Load() {
  PARAMO_ASSIGN_OR_RETURN(PemFiles files, PemFiles::Read(directory_));
  const bool first = files_.chain.empty();
  if (!first && files == files_) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto material, Material::Parse(files));
  const Identity& identity = material->identity;
  {
    MutexLock lock(mu_);
    // Open sessions belong to the old identity.
    if (!first && identity.ComputeSessionOwner() !=
                      current_->identity.ComputeSessionOwner()) {
      return absl::FailedPreconditionError(absl::StrCat(
          "changing the identity from ", current_->identity.ToString(), " to ",
          identity.ToString(), " requires a restart"));
    }
    current_ = material;
  }
  files_ = std::move(files);
  if (!first) {
    LogInfo("reloaded %s; the certificate expires at %s", Printable(directory_),
            absl::FormatTime(material->expiry, absl::UTCTimeZone()));
  }
  return absl::OkStatus();
}

}  // namespace paramo::tls
