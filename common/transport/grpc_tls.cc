#include "common/transport/grpc_tls.h"

#include <grpcpp/create_channel.h>
#include <grpcpp/security/credentials.h>

#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/tls/credentials.h"
#include "common/transport/grpc_log.h"
#include "common/transport/resolver.h"

namespace paramo {
namespace {

// Runs at load time, so that a program's own logger replaces the default.
[[gnu::constructor]] void SetDefaultGrpcLog() { QuietenGrpcLog(); }

class PeerVerifier final
    : public grpc::experimental::ExternalCertificateVerifier {
 public:
  using Request = grpc::experimental::TlsCustomVerificationCheckRequest;

  explicit PeerVerifier(PeerCheck check) : check_(std::move(check)) {}

  bool Verify(Request* request, std::function<void(grpc::Status)>,
              grpc::Status* result) override {
    // On a server, the "full" chain lacks the leaf.
    std::string pem;
    for (const auto& part :
         {request->peer_cert(), request->peer_cert_full_chain()}) {
      pem.append(part.data(), part.size());
    }
    if (const absl::Status status = check_(pem); !status.ok()) {
      *result = {grpc::UNAUTHENTICATED, std::string(status.message())};
    }
    return true;  // completed synchronously
  }
  void Cancel(Request*) override {}

 private:
  const PeerCheck check_;
};

std::shared_ptr<grpc::ChannelCredentials> ChannelCredentialsOf(
    const std::shared_ptr<const tls::Material>& material) {
  grpc::experimental::TlsChannelCredentialsOptions options;
  options.set_certificate_provider(
      std::make_shared<grpc::experimental::StaticDataCertificateProvider>(
          material->roots, std::vector<grpc::experimental::IdentityKeyCertPair>{
                               {material->key, material->chain}}));
  options.watch_root_certs();
  options.watch_identity_key_cert_pairs();
  options.set_check_call_host(false);
  options.set_certificate_verifier(
      MakePeerVerifier([material](const std::string& pem) -> absl::Status {
        PARAMO_ASSIGN_OR_RETURN(const auto peer, material->CheckPeer(pem));
        if (peer.role == tls::kNode) return absl::OkStatus();
        return absl::UnauthenticatedError(
            absl::StrCat("the server is ", peer.ToString(), ", not a node"));
      }));
  return grpc::experimental::TlsCredentials(options);
}

}  // namespace

std::shared_ptr<grpc::Channel> DialNode(const std::string& address,
                                        grpc::ChannelArguments& arguments,
                                        const tls::CredentialsPtr& tls) {
  if (tls != nullptr) arguments.SetSslTargetNameOverride(tls::kNodeDnsName);
  return grpc::CreateCustomChannel(GrpcTarget(address),
                                   tls == nullptr
                                       ? grpc::InsecureChannelCredentials()
                                       : ChannelCredentialsOf(tls->Current()),
                                   arguments);
}

std::shared_ptr<grpc::experimental::CertificateVerifier> MakePeerVerifier(
    PeerCheck check) {
  return PeerVerifier::Create<PeerVerifier>(std::move(check));
}

absl::Status ExplainHandshake(const absl::Status& status,
                              const tls::CredentialsPtr& tls) {
  const auto says = [&](const char* text) {
    return absl::StrContains(status.message(), text);
  };
  if (!absl::IsUnavailable(status) || !says("failed to connect") ||
      !(says("Socket closed") || says("reset by peer") || says("Broken pipe") ||
        says("andshake") || says("Unwrap"))) {
    return status;
  }
  return absl::UnavailableError(absl::StrCat(
      status.message(),
      tls == nullptr
          ? "; if the cluster uses TLS, set --tls-dir or PARAMO_TLS_DIR"
          : "; check that the cluster uses TLS with the same ca.crt, and that "
            "neither certificate is expired or revoked"));
}

}  // namespace paramo
