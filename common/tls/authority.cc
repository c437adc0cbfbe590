#include "common/tls/authority.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>

#include <cerrno>
#include <filesystem>
#include <map>

#include "absl/strings/str_cat.h"
#include "common/base/descriptor.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/tls/material.h"
#include "common/tls/x509.h"

namespace paramo::tls {
namespace {

constexpr int kClockSkewSeconds = 3600;

struct KeyPair {
  Owned<X509> certificate;
  Owned<EVP_PKEY> key;

  std::string CertificatePem() const {
    return ToPem(PEM_write_bio_X509, certificate.get());
  }
  std::string KeyPem() const {
    return ToPem(PEM_write_bio_PrivateKey, key.get(), nullptr, nullptr, 0,
                 nullptr, nullptr);
  }
};

bool FileExists(const std::string& path) {
  return ::access(path.c_str(), F_OK) == 0;
}

// Replaces the file atomically, because running processes reload it.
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

// Serializes changes to an authority until the descriptor closes.
absl::StatusOr<Descriptor> LockDirectory(const std::string& path) {
  Descriptor lock(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (lock.valid() && ::flock(lock.get(), LOCK_EX) == 0) return lock;
  return ErrnoStatus(errno, "cannot open " + Printable(path));
}

absl::StatusOr<Owned<X509>> ReadCertificate(const std::string& path) {
  PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
  PARAMO_ASSIGN_OR_RETURN(auto chain, ParseCertificates(pem, path));
  return std::move(chain[0]);
}

absl::StatusOr<KeyPair> ReadAuthority(const std::string& directory) {
  KeyPair pair;
  PARAMO_ASSIGN_OR_RETURN(pair.certificate,
                          ReadCertificate(directory + "/ca.crt"));
  const std::string path = directory + "/ca.key";
  PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
  PARAMO_ASSIGN_OR_RETURN(pair.key, ParseKey(pem, path));
  if (X509_check_private_key(pair.certificate.get(), pair.key.get()) == 1) {
    return pair;
  }
  return absl::InvalidArgumentError(Printable(path) + " does not match ca.crt");
}

// The certificate is self-signed if `issuer` is null.
absl::StatusOr<KeyPair> GeneratePair(const std::string& common_name, int days,
                                     std::map<int, std::string> extensions,
                                     const KeyPair* issuer) {
  KeyPair pair = {
      Owned<X509>(X509_new()),
      Owned<EVP_PKEY>(EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256"))};
  X509* certificate = pair.certificate.get();
  extensions[NID_subject_key_identifier] = "hash";
  if (issuer != nullptr) extensions[NID_authority_key_identifier] = "keyid";
  const KeyPair& signer = issuer != nullptr ? *issuer : pair;
  bool ok =
      X509_set_version(certificate, X509_VERSION_3) &&
      X509_set_pubkey(certificate, pair.key.get()) &&
      ASN1_INTEGER_set_uint64(X509_get_serialNumber(certificate),
                              MakeRandomId()) &&
      X509_gmtime_adj(X509_getm_notBefore(certificate), -kClockSkewSeconds) &&
      X509_time_adj_ex(X509_getm_notAfter(certificate), days, 0, nullptr) &&
      X509_NAME_add_entry_by_NID(
          X509_get_subject_name(certificate), NID_commonName, MBSTRING_UTF8,
          reinterpret_cast<const uint8_t*>(common_name.c_str()), -1, -1, 0) &&
      X509_set_issuer_name(certificate,
                           X509_get_subject_name(signer.certificate.get()));
  X509V3_CTX context = {};
  X509V3_set_ctx(&context, signer.certificate.get(), certificate, nullptr,
                 nullptr, 0);
  for (const auto& [id, value] : extensions) {
    const Owned<X509_EXTENSION> extension(
        X509V3_EXT_conf_nid(nullptr, &context, id, value.c_str()));
    ok = ok && extension && X509_add_ext(certificate, extension.get(), -1);
  }
  if (ok && X509_sign(certificate, signer.key.get(), nullptr) > 0) return pair;
  return absl::InternalError("cannot sign: " + TakeOpenSslError());
}

absl::Status CreateAuthorityIfMissing(const std::string& directory) {
  std::error_code error;
  std::filesystem::create_directories(directory, error);
  if (error) {
    return ErrnoStatus(error.value(), "cannot create " + Printable(directory));
  }
  PARAMO_ASSIGN_OR_RETURN(const Descriptor lock, LockDirectory(directory));
  if (FileExists(directory + "/ca.crt") || FileExists(directory + "/ca.key")) {
    return absl::OkStatus();
  }
  // The name is unique because two authorities share ca.crt during a rotation.
  PARAMO_ASSIGN_OR_RETURN(
      const KeyPair pair,
      GeneratePair(absl::StrCat("Paramo CA ", absl::Hex(MakeRandomId())),
                   kAuthorityDays,
                   {{NID_basic_constraints, "critical,CA:TRUE"},
                    {NID_key_usage, "critical,keyCertSign,cRLSign"}},
                   /*issuer=*/nullptr));
  PARAMO_RETURN_IF_ERROR(WritePemFile(directory + "/ca.key", pair.KeyPem()));
  return WritePemFile(directory + "/ca.crt", pair.CertificatePem());
}

absl::Status CheckRenewable(const std::string& directory,
                            const Identity& identity) {
  bool taken = FileExists(directory + "/ca.key");
  if (const auto old = ReadCertificate(directory + "/tls.crt"); old.ok()) {
    const auto owner = IdentityOf(old->get());
    taken |= !owner.ok() || owner->ToString() != identity.ToString();
  }
  if (!taken) return absl::OkStatus();
  return absl::AlreadyExistsError(
      absl::StrCat(Printable(directory), " holds a certificate that is not ",
                   identity.ToString(), "; choose another directory"));
}

}  // namespace

absl::Status IssueCertificate(const std::string& authority,
                              const Identity& identity, int days,
                              const std::string& directory) {
  PARAMO_ASSIGN_OR_RETURN(const KeyPair issuer, ReadAuthority(authority));
  PARAMO_RETURN_IF_ERROR(CheckRenewable(directory, identity));
  std::map<int, std::string> extensions = {
      {NID_basic_constraints, "critical,CA:FALSE"},
      {NID_key_usage, "critical,digitalSignature"},
      {NID_ext_key_usage, "clientAuth"}};
  if (identity.role == kNode) {
    extensions[NID_ext_key_usage] += ",serverAuth";
    extensions[NID_subject_alt_name] = absl::StrCat("DNS:", kNodeDnsName);
  }
  PARAMO_ASSIGN_OR_RETURN(
      const KeyPair pair,
      GeneratePair(identity.ToString(), days, extensions, &issuer));
  PemFiles files = {"", pair.CertificatePem(), pair.KeyPem(), {}};
  PARAMO_ASSIGN_OR_RETURN(files.roots, ReadPemFile(authority + "/ca.crt"));
  if (const std::string crl = authority + "/ca.crl"; FileExists(crl)) {
    PARAMO_ASSIGN_OR_RETURN(files.crls["ca.crl"], ReadPemFile(crl));
  }
  PARAMO_RETURN_IF_ERROR(Annotate(Material::Parse(files).status(),
                                  "authority " + Printable(authority)));
  const std::filesystem::path out = directory;
  for (const auto& [name, pem] : files.crls) {
    PARAMO_RETURN_IF_ERROR(WritePemFile(out / name, pem));
  }
  PARAMO_RETURN_IF_ERROR(WritePemFile(out / "ca.crt", files.roots));
  PARAMO_RETURN_IF_ERROR(WritePemFile(out / "tls.key", files.key));
  return WritePemFile(out / "tls.crt", files.chain);
}

absl::Status IssueClusterCertificates(const std::string& root, int days) {
  const std::string authority = root + "/ca";
  PARAMO_RETURN_IF_ERROR(CreateAuthorityIfMissing(authority));
  for (const Role role : {kNode, kAdmin, kTrainer, kReader}) {
    PARAMO_RETURN_IF_ERROR(IssueCertificate(
        authority, {role}, days, absl::StrCat(root, "/", RoleNames(role))));
  }
  return absl::OkStatus();
}

absl::Status RevokeCertificate(const std::string& authority,
                               const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(const KeyPair issuer, ReadAuthority(authority));
  PARAMO_ASSIGN_OR_RETURN(const auto revoked, ReadCertificate(file));
  if (X509_verify(revoked.get(), issuer.key.get()) != 1 ||
      X509_cmp(revoked.get(), issuer.certificate.get()) == 0) {
    return absl::InvalidArgumentError(absl::StrCat(
        Printable(file), " was not issued by ", Printable(authority)));
  }
  PARAMO_ASSIGN_OR_RETURN(const Descriptor lock, LockDirectory(authority));
  const std::string path = authority + "/ca.crl";
  Owned<X509_CRL> crl(X509_CRL_new());
  if (FileExists(path)) {
    PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
    PARAMO_ASSIGN_OR_RETURN(auto lists, ParseCrls(pem, path));
    if (lists.size() > 1 ||
        X509_CRL_verify(lists[0].get(), issuer.key.get()) != 1) {
      return absl::InvalidArgumentError(
          Printable(path) + " must hold one list, signed by this authority");
    }
    crl = std::move(lists[0]);
  }
  X509_REVOKED* entry = nullptr;
  if (X509_CRL_get0_by_cert(crl.get(), &entry, revoked.get()) == 1) {
    return absl::OkStatus();
  }
  entry = X509_REVOKED_new();
  const X509* root = issuer.certificate.get();
  const Owned<ASN1_TIME> now(X509_gmtime_adj(nullptr, 0));
  if (X509_CRL_add0_revoked(crl.get(), entry) &&
      X509_REVOKED_set_serialNumber(entry,
                                    X509_get_serialNumber(revoked.get())) &&
      X509_REVOKED_set_revocationDate(entry, now.get()) &&
      X509_CRL_set_version(crl.get(), X509_CRL_VERSION_2) &&
      X509_CRL_set_issuer_name(crl.get(), X509_get_subject_name(root)) &&
      X509_CRL_set1_lastUpdate(crl.get(), now.get()) &&
      X509_CRL_set1_nextUpdate(crl.get(), X509_get0_notAfter(root)) &&
      X509_CRL_sign(crl.get(), issuer.key.get(), nullptr) > 0) {
    return WritePemFile(path, ToPem(PEM_write_bio_X509_CRL, crl.get()));
  }
  return absl::InternalError("cannot sign: " + TakeOpenSslError());
}

}  // namespace paramo::tls
