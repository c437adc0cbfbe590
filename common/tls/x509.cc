#include "common/tls/x509.h"

#include <openssl/err.h>

#include <filesystem>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/file.h"

namespace paramo::tls {
namespace {

constexpr size_t kPemBytesMax = size_t{1} << 20;

// OpenSSL's default callback would prompt on the terminal.
int NoPassword(char*, int, int, void*) { return -1; }

Owned<BIO> BioOf(const std::string& pem) {
  return Owned<BIO>(BIO_new_mem_buf(pem.data(), static_cast<int>(pem.size())));
}

template <typename T, typename Read>
absl::StatusOr<std::vector<Owned<T>>> ParseAll(const std::string& pem,
                                               const std::string& file,
                                               Read read) {
  const Owned<BIO> bio = BioOf(pem);
  std::vector<Owned<T>> objects;
  size_t unread = pem.size();
  while (T* object = read(bio.get(), nullptr, NoPassword, nullptr)) {
    objects.emplace_back(object);
    unread = BIO_ctrl_pending(bio.get());
  }
  const bool ended =
      ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE;
  ERR_clear_error();
  // OpenSSL takes a file that is cut inside a BEGIN line for a complete one.
  const absl::string_view rest = absl::StripAsciiWhitespace(
      absl::string_view(pem).substr(pem.size() - unread));
  const bool cut =
      absl::StartsWith(rest, "-") && !absl::StrContains(rest, "-----END");
  if (ended && !cut && !objects.empty()) return objects;
  return absl::InvalidArgumentError(
      absl::StrCat(Printable(file), " is empty, truncated or not PEM"));
}

}  // namespace

std::string TakeOpenSslError() {
  const char* reason = ERR_reason_error_string(ERR_peek_last_error());
  ERR_clear_error();
  return reason == nullptr ? "unknown OpenSSL error" : reason;
}

absl::StatusOr<std::string> ReadPemFile(const std::string& path) {
  // Opening a pipe would block every reload.
  if (std::error_code ignored; std::filesystem::is_fifo(path, ignored)) {
    return absl::InvalidArgumentError(Printable(path) +
                                      " is not a regular file");
  }
  return ReadFileUpTo(path, kPemBytesMax);
}

absl::StatusOr<std::vector<Owned<X509>>> ParseCertificates(
    const std::string& pem, const std::string& file) {
  return ParseAll<X509>(pem, file, PEM_read_bio_X509);
}

absl::StatusOr<std::vector<Owned<X509_CRL>>> ParseCrls(
    const std::string& pem, const std::string& file) {
  return ParseAll<X509_CRL>(pem, file, PEM_read_bio_X509_CRL);
}

absl::StatusOr<Owned<EVP_PKEY>> ParseKey(const std::string& pem,
                                         const std::string& file) {
  Owned<EVP_PKEY> key(
      PEM_read_bio_PrivateKey(BioOf(pem).get(), nullptr, NoPassword, nullptr));
  ERR_clear_error();
  if (key != nullptr) return key;
  return absl::InvalidArgumentError(absl::StrCat(
      Printable(file), " is empty, truncated, encrypted or not a PEM key"));
}

absl::StatusOr<Identity> IdentityOf(X509* certificate) {
  const X509_NAME* subject = X509_get_subject_name(certificate);
  const int index = X509_NAME_get_index_by_NID(subject, NID_commonName, -1);
  if (index < 0 ||
      X509_NAME_get_index_by_NID(subject, NID_commonName, index) >= 0) {
    return absl::InvalidArgumentError(
        "the certificate must have one common name, ROLE[:NAME[:PREFIX]]");
  }
  const ASN1_STRING* name =
      X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, index));
  const absl::string_view text(
      reinterpret_cast<const char*>(ASN1_STRING_get0_data(name)),
      ASN1_STRING_length(name));
  PARAMO_ASSIGN_OR_RETURN(Identity identity, Identity::Parse(text));
  if (identity.role == kNode &&
      X509_check_host(certificate, kNodeDnsName, 0,
                      X509_CHECK_FLAG_NO_WILDCARDS, nullptr) != 1) {
    return absl::InvalidArgumentError(absl::StrCat(
        "a node certificate must have the DNS name ", kNodeDnsName));
  }
  return identity;
}

absl::Time ExpiryOf(const X509* certificate) {
  tm time = {};
  ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &time);
  return absl::FromTM(time, absl::UTCTimeZone());
}

}  // namespace paramo::tls
