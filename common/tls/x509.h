// Ownership and PEM conversion of OpenSSL objects.
#pragma once

#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/check.h"
#include "common/tls/identity.h"

namespace paramo::tls {

struct OpenSslFree {
  void operator()(ASN1_STRING* object) const { ASN1_STRING_free(object); }
  void operator()(BIO* object) const { BIO_free(object); }
  void operator()(EVP_PKEY* object) const { EVP_PKEY_free(object); }
  void operator()(SSL* object) const { SSL_free(object); }
  void operator()(STACK_OF(X509) * object) const { sk_X509_free(object); }
  void operator()(X509* object) const { X509_free(object); }
  void operator()(X509_CRL* object) const { X509_CRL_free(object); }
  void operator()(X509_EXTENSION* object) const { X509_EXTENSION_free(object); }
  void operator()(X509_STORE_CTX* object) const { X509_STORE_CTX_free(object); }
};
template <typename T>
using Owned = std::unique_ptr<T, OpenSslFree>;

// Returns the reason for this thread's last OpenSSL error and clears the queue.
std::string TakeOpenSslError();

// Errors: of the file system; INVALID_ARGUMENT  not a regular file, or too big
absl::StatusOr<std::string> ReadPemFile(const std::string& path);

// Each returns at least one object, or INVALID_ARGUMENT naming `file`.
absl::StatusOr<std::vector<Owned<X509>>> ParseCertificates(
    const std::string& pem, const std::string& file);
absl::StatusOr<std::vector<Owned<X509_CRL>>> ParseCrls(const std::string& pem,
                                                       const std::string& file);
absl::StatusOr<Owned<EVP_PKEY>> ParseKey(const std::string& pem,
                                         const std::string& file);

// Returns what `write`, one of PEM_write_bio_*, writes.
template <typename Write, typename... Args>
std::string ToPem(Write write, Args... args) {
  const Owned<BIO> bio(BIO_new(BIO_s_mem()));
  PARAMO_CHECK(write(bio.get(), args...) == 1);
  char* data = nullptr;
  const auto size = static_cast<size_t>(BIO_get_mem_data(bio.get(), &data));
  return {data, size};
}

// Errors: INVALID_ARGUMENT  the common name, or a node without kNodeDnsName
absl::StatusOr<Identity> IdentityOf(X509* certificate);
absl::Time ExpiryOf(const X509* certificate);

}  // namespace paramo::tls
