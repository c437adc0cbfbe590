#include "common/transport/server/access_control.h"

#include <fcntl.h>
#include <grpcpp/security/server_credentials.h>
#include <grpcpp/server_context.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include <cerrno>
#include <utility>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "common/tls/credentials.h"
#include "common/tls/denial_log.h"
#include "common/tls/permissions.h"
#include "common/transport/grpc_tls.h"

namespace paramo {
namespace {

std::string PropertyOf(const grpc::AuthContext& peer, const char* name) {
  const std::vector<grpc::string_ref> values = peer.FindPropertyValues(name);
  return values.empty() ? "" : std::string(values[0].data(), values[0].size());
}

std::string ChainOf(const grpc::AuthContext& peer) {
  return PropertyOf(peer, GRPC_X509_PEM_CERT_PROPERTY_NAME) +
         PropertyOf(peer, GRPC_X509_PEM_CERT_CHAIN_PROPERTY_NAME);
}

Gauge& ExpiryGauge(MetricsRegistry& metrics, const char* file) {
  return metrics.AddGauge("paramo_tls_certificate_expiry_timestamp_seconds",
                          "Unix time at which the certificate in use expires.",
                          {{"file", file}});
}

// Replaces the contents behind `file` atomically. gRPC reads the key and the
// certificate separately, and starts over if the modification time changed.
absl::Status ReplaceMemoryFile(Descriptor& file, const std::string& contents,
                               time_t version) {
  Descriptor next(::memfd_create("paramo-tls", MFD_CLOEXEC));
  const timespec times[] = {{version, 0}, {version, 0}};
  if (!next.valid() ||
      ::write(next.get(), contents.data(), contents.size()) !=
          std::ssize(contents) ||
      ::futimens(next.get(), times) != 0 ||
      (file.valid() && ::dup3(next.get(), file.get(), O_CLOEXEC) < 0)) {
    return ErrnoStatus(errno == 0 ? ENOSPC : errno, "cannot load certificates");
  }
  if (!file.valid()) file = std::move(next);
  return absl::OkStatus();
}

}  // namespace

// gRPC calls Process for every RPC, including those of unknown services.
class AccessControl::Gate final : public grpc::AuthMetadataProcessor {
 public:
  Gate(tls::CredentialsPtr credentials, MetricsRegistry& metrics)
      : credentials_(std::move(credentials)), denials_(metrics) {}

  bool IsBlocking() const override { return false; }

  grpc::Status Process(const InputMetadata& metadata, grpc::AuthContext* peer,
                       OutputMetadata*, OutputMetadata*) override {
    absl::string_view path;
    if (const auto found = metadata.find(":path"); found != metadata.end()) {
      path = {found->second.data(), found->second.size()};
    }
    const absl::Status status = Authorize(
        ChainOf(*peer),
        tls::Identity::Parse(PropertyOf(*peer, GRPC_X509_CN_PROPERTY_NAME)),
        path);
    return {static_cast<grpc::StatusCode>(status.code()),
            std::string(status.message())};
  }

  absl::Status Authorize(const std::string& chain,
                         const absl::StatusOr<tls::Identity>& caller,
                         absl::string_view path) {
    const absl::string_view method = absl::StripPrefix(path, "/");
    absl::Status status = CheckTrusted(chain);
    status.Update(caller.status());
    if (status.ok()) status = tls::CheckMethod(*caller, method);
    return denials_.Record(caller.value_or(tls::Identity()), method, status);
  }

  // Verifying a chain takes about a millisecond, so results are cached until
  // the next reload.
  absl::Status CheckTrusted(const std::string& chain) {
    const auto material = credentials_->Current();
    {
      MutexLock lock(mu_);
      if (material != checked_with_ || results_.size() > kConnectionsMax) {
        checked_with_ = material;
        results_.clear();
      }
      const auto found = results_.find(chain);
      if (found != results_.end()) return found->second;
    }
    absl::Status result = material->CheckPeer(chain).status();
    if (!result.ok()) LogWarning("refusing a client: %s", result.message());
    MutexLock lock(mu_);
    if (material == checked_with_) results_[chain] = result;
    return result;
  }

 private:
  const tls::CredentialsPtr credentials_;
  tls::DenialLog denials_;

  Mutex mu_;
  std::shared_ptr<const tls::Material> checked_with_ ABSL_GUARDED_BY(mu_);
  absl::flat_hash_map<std::string, absl::Status> results_ ABSL_GUARDED_BY(mu_);
};

tls::Identity CallerOf(const grpc::ServerContextBase& context) {
  const auto peer = context.auth_context();
  if (peer == nullptr) return {};
  const std::string name = PropertyOf(*peer, GRPC_X509_CN_PROPERTY_NAME);
  if (name.empty()) return {};
  auto caller = tls::Identity::Parse(name);
  PARAMO_CHECK(caller.ok());  // Gate has parsed the same text
  return *std::move(caller);
}

AccessControl::AccessControl(tls::CredentialsPtr credentials,
                             MetricsRegistry& metrics)
    : credentials_(std::move(credentials)),
      gate_(std::make_shared<Gate>(credentials_, metrics)),
      expiry_(ExpiryGauge(metrics, "tls.crt")),
      ca_expiry_(ExpiryGauge(metrics, "ca.crt")),
      failing_(metrics.AddGauge("paramo_tls_reload_failing",
                                "1 while the TLS directory is invalid.")) {}

absl::StatusOr<std::unique_ptr<AccessControl>> AccessControl::Start(
    tls::CredentialsPtr credentials, MetricsRegistry& metrics) {
  const tls::Identity self = credentials->Current()->identity;
  if (self.role != tls::kNode) {
    return absl::InvalidArgumentError(absl::StrCat(
        "servers and coordinators need a certificate with the role node, but ",
        Printable(credentials->directory()), " holds ", self.ToString()));
  }
  std::unique_ptr<AccessControl> access(
      new AccessControl(std::move(credentials), metrics));
  PARAMO_RETURN_IF_ERROR(access->Publish());
  access->thread_.Start(
      "tls-reload", [self = access.get()] { return self->Reload(); },
      tls::kReloadPeriod);
  return access;
}

std::shared_ptr<grpc::ServerCredentials> AccessControl::MakeServerCredentials()
    const {
  const std::string pair = absl::StrCat("/proc/self/fd/", pair_file_.get());
  grpc::experimental::TlsServerCredentialsOptions options(
      std::make_shared<grpc::experimental::FileWatcherCertificateProvider>(
          pair, pair, absl::StrCat("/proc/self/fd/", roots_file_.get()),
          absl::ToInt64Seconds(tls::kReloadPeriod)));
  options.watch_root_certs();
  options.watch_identity_key_cert_pairs();
  options.set_cert_request_type(
      GRPC_SSL_REQUEST_AND_REQUIRE_CLIENT_CERTIFICATE_AND_VERIFY);
  options.set_certificate_verifier(
      MakePeerVerifier(std::bind_front(&Gate::CheckTrusted, gate_)));
  auto credentials = grpc::experimental::TlsServerCredentials(options);
  credentials->SetAuthMetadataProcessor(gate_);
  return credentials;
}

bool AccessControl::IsStillTrusted(
    const grpc::ServerContextBase& context) const {
  return gate_->CheckTrusted(ChainOf(*context.auth_context())).ok();
}

absl::Status AccessControl::Authorize(const std::string& chain,
                                      const tls::Identity& caller,
                                      absl::string_view path) const {
  return gate_->Authorize(chain, caller, path);
}

absl::Status AccessControl::Publish() {
  const auto material = credentials_->Current();
  if (material == published_) return absl::OkStatus();
  ++version_;
  PARAMO_RETURN_IF_ERROR(
      ReplaceMemoryFile(roots_file_, material->roots, version_));
  PARAMO_RETURN_IF_ERROR(
      ReplaceMemoryFile(pair_file_, material->chain + material->key, version_));
  expiry_.Set(absl::ToUnixSeconds(material->expiry));
  ca_expiry_.Set(absl::ToUnixSeconds(material->ca_expiry));
  published_ = material;
  return absl::OkStatus();
}

absl::Duration AccessControl::Reload() {
  credentials_->Reload();
  const absl::Status published = Publish();
  if (!published.ok()) LogError("%s", published.message());
  failing_.Set(credentials_->reload_failing() || !published.ok());
  return tls::kReloadPeriod;
}

}  // namespace paramo
