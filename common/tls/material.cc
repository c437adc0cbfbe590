#include "common/tls/material.h"

#include <openssl/err.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tls/x509.h"

namespace paramo::tls {
namespace {

using Chain = std::vector<Owned<X509>>;

constexpr int kSecurityLevel = 2;  // RSA of 2,048 bits or more, and no SHA-1

// Returns the path from the leaf, chain[0], to a root of `context`.
absl::StatusOr<Chain> VerifyChain(SSL_CTX* context, const Chain& chain,
                                  int purpose, unsigned flags = 0) {
  const Owned<STACK_OF(X509)> untrusted(sk_X509_new_null());
  for (const auto& one : chain) sk_X509_push(untrusted.get(), one.get());
  const Owned<X509_STORE_CTX> check(X509_STORE_CTX_new());
  PARAMO_CHECK(X509_STORE_CTX_init(check.get(), SSL_CTX_get_cert_store(context),
                                   chain[0].get(), untrusted.get()) == 1);
  X509_STORE_CTX_set_purpose(check.get(), purpose);
  X509_STORE_CTX_set_flags(check.get(), flags);
  X509_VERIFY_PARAM_set_auth_level(X509_STORE_CTX_get0_param(check.get()),
                                   kSecurityLevel);
  const bool verified = X509_verify_cert(check.get()) == 1;
  ERR_clear_error();
  if (!verified) {
    return absl::InvalidArgumentError(
        X509_verify_cert_error_string(X509_STORE_CTX_get_error(check.get())));
  }
  const Owned<STACK_OF(X509)> found(X509_STORE_CTX_get1_chain(check.get()));
  Chain path;
  while (X509* one = sk_X509_shift(found.get())) path.emplace_back(one);
  return path;
}

absl::Status LoadPair(const Chain& chain, EVP_PKEY* key, Material& material) {
  if (X509_check_private_key(chain[0].get(), key) != 1) {
    ERR_clear_error();
    return absl::InvalidArgumentError("tls.key does not match tls.crt");
  }
  SSL_CTX* context = material.context.get();
  bool loaded = SSL_CTX_use_certificate(context, chain[0].get()) == 1 &&
                SSL_CTX_use_PrivateKey(context, key) == 1;
  material.expiry = absl::InfiniteFuture();
  for (const auto& one : chain) {
    if (one != chain[0]) loaded &= SSL_CTX_add1_chain_cert(context, one.get());
    material.chain += ToPem(PEM_write_bio_X509, one.get());
    material.expiry = std::min(material.expiry, ExpiryOf(one.get()));
  }
  if (!loaded) {
    return absl::InvalidArgumentError("tls.crt: " + TakeOpenSslError());
  }
  material.key = ToPem(PEM_write_bio_PrivateKey, key, nullptr, nullptr, 0,
                       nullptr, nullptr);
  return absl::OkStatus();
}

absl::StatusOr<Identity> VerifyPeer(const Material& material,
                                    const std::string& pem) {
  // A resumed TLS session omits the peer's intermediates; ours may stand in.
  PARAMO_ASSIGN_OR_RETURN(Chain chain, ParseCertificates(pem, "the chain"));
  STACK_OF(X509)* ours = nullptr;
  SSL_CTX_get0_chain_certs(material.context.get(), &ours);
  for (int i = 0; i < sk_X509_num(ours); ++i) {
    X509_up_ref(chain.emplace_back(sk_X509_value(ours, i)).get());
  }
  PARAMO_ASSIGN_OR_RETURN(
      const Chain path,
      VerifyChain(material.context.get(), chain, X509_PURPOSE_SSL_CLIENT,
                  X509_V_FLAG_NO_CHECK_TIME));
  for (const auto& certificate : path) {
    for (const auto& crl : material.crls) {
      X509_REVOKED* entry = nullptr;
      if (X509_CRL_get0_by_cert(crl.get(), &entry, certificate.get()) == 1) {
        return absl::InvalidArgumentError("the certificate is revoked");
      }
    }
  }
  return IdentityOf(chain[0].get());
}

// gRPC clients require that the server selects HTTP/2. Workers offer no
// protocol. A connection with application data selects no protocol, which
// means HTTP/1.1.
int SelectHttp2(SSL* ssl, const unsigned char** selected, unsigned char* size,
                const unsigned char* offered, unsigned offered_size, void*) {
  if (SSL_get_app_data(ssl) != nullptr) return SSL_TLSEXT_ERR_NOACK;
  static constexpr unsigned char kHttp2[] = {2, 'h', '2'};
  const int result =
      SSL_select_next_proto(const_cast<unsigned char**>(selected), size, kHttp2,
                            sizeof kHttp2, offered, offered_size);
  return result == OPENSSL_NPN_NEGOTIATED ? SSL_TLSEXT_ERR_OK
                                          : SSL_TLSEXT_ERR_ALERT_FATAL;
}

}  // namespace

absl::StatusOr<PemFiles> PemFiles::Read(const std::string& directory) {
  PemFiles files;
  PARAMO_ASSIGN_OR_RETURN(files.roots, ReadPemFile(directory + "/ca.crt"));
  PARAMO_ASSIGN_OR_RETURN(files.chain, ReadPemFile(directory + "/tls.crt"));
  PARAMO_ASSIGN_OR_RETURN(files.key, ReadPemFile(directory + "/tls.key"));
  std::error_code error;
  for (std::filesystem::directory_iterator entry(directory, error), end;
       !error && entry != end; entry.increment(error)) {
    const std::filesystem::path& path = entry->path();
    if (path.extension() != ".crl") continue;
    PARAMO_ASSIGN_OR_RETURN(files.crls[path.filename()], ReadPemFile(path));
  }
  if (!error) return files;
  return ErrnoStatus(error.value(), "cannot list " + Printable(directory));
}

absl::StatusOr<std::shared_ptr<const Material>> Material::Parse(
    const PemFiles& files) {
  PARAMO_ASSIGN_OR_RETURN(auto roots, ParseCertificates(files.roots, "ca.crt"));
  PARAMO_ASSIGN_OR_RETURN(auto chain,
                          ParseCertificates(files.chain, "tls.crt"));
  PARAMO_ASSIGN_OR_RETURN(auto key, ParseKey(files.key, "tls.key"));
  auto material = std::make_shared<Material>();
  for (const auto& [name, pem] : files.crls) {
    PARAMO_ASSIGN_OR_RETURN(auto crls, ParseCrls(pem, name));
    for (auto& crl : crls) material->crls.push_back(std::move(crl));
  }

  SSL_CTX* context = SSL_CTX_new(TLS_method());
  if (context == nullptr) return absl::InternalError(TakeOpenSslError());
  material->context.reset(context, SSL_CTX_free);
  SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION);
  SSL_CTX_set_alpn_select_cb(context, SelectHttp2, nullptr);
  SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT,
                     nullptr);
  for (const auto& root : roots) {
    X509_STORE_add_cert(SSL_CTX_get_cert_store(context), root.get());
    material->roots += ToPem(PEM_write_bio_X509, root.get());
  }
  PARAMO_RETURN_IF_ERROR(LoadPair(chain, key.get(), *material));

  const auto identity = IdentityOf(chain[0].get());
  PARAMO_RETURN_IF_ERROR(Annotate(identity.status(), "tls.crt"));
  material->identity = *identity;
  const auto path = VerifyChain(context, chain, X509_PURPOSE_SSL_CLIENT);
  PARAMO_RETURN_IF_ERROR(Annotate(
      path.status(), "tls.crt is not a valid client certificate of ca.crt"));
  material->ca_expiry = ExpiryOf(path->back().get());
  if (identity->role == kNode) {
    PARAMO_RETURN_IF_ERROR(
        Annotate(VerifyChain(context, chain, X509_PURPOSE_SSL_SERVER).status(),
                 "tls.crt is not a valid server certificate"));
  }
  return material;
}

absl::StatusOr<Identity> Material::CheckPeer(const std::string& pem) const {
  absl::StatusOr<Identity> peer = VerifyPeer(*this, pem);
  if (peer.ok()) return peer;
  return absl::UnauthenticatedError(peer.status().message());
}

}  // namespace paramo::tls
