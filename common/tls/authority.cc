#include "common/tls/authority.h"

#include <fcntl.h>
#include <openssl/err.h>
#include <sys/file.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <map>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/descriptor.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/tls/authority_files.h"
#include "common/tls/issued.h"
#include "common/tls/material.h"
#include "common/tls/trust.h"
#include "common/tls/x509.h"

namespace paramo::tls {
namespace {

constexpr int kClockSkewSeconds = 3600;
constexpr Role kClusterRoles[] = {kNode, kAdmin, kTrainer, kReader};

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

// Serializes changes to an authority until the descriptor closes.
absl::StatusOr<Descriptor> LockDirectory(const std::string& path) {
  Descriptor lock(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (lock.valid() && ::flock(lock.get(), LOCK_EX) == 0) return lock;
  return ErrnoStatus(errno, "cannot open " + Printable(path));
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
  PARAMO_RETURN_IF_ERROR(StartRecord(directory));
  PARAMO_RETURN_IF_ERROR(WritePemFile(directory + "/ca.key", pair.KeyPem()));
  return WritePemFile(directory + "/ca.crt", pair.CertificatePem());
}

absl::Status CheckRenewable(const std::string& directory,
                            const Identity& identity) {
  if (FileExists(directory + "/ca.key")) {
    return absl::AlreadyExistsError(Printable(directory) +
                                    " holds a CA; choose another directory");
  }
  const auto old = ReadCertificate(directory + "/tls.crt");
  if (!old.ok()) return absl::OkStatus();
  const auto owner = IdentityOf(old->get());
  const std::string name = owner.ok() ? owner->ToString() : "another program";
  if (name == identity.ToString()) return absl::OkStatus();
  return absl::AlreadyExistsError(absl::StrCat(
      Printable(directory), " holds the certificate of ", name, ", not of ",
      identity.ToString(), "; choose another directory",
      owner.ok() ? ", or renew it with `paramo certs issue` and only --role " +
                       RoleNames(owner->role)
                 : ""));
}

// Issuing adds the authority's root to the directory, which must not undo the
// replacement of that authority.
absl::Status CheckNotReplaced(const std::string& authority,
                              const KeyPair& issuer,
                              const std::string& directory) {
  const auto pem = ReadPemFile(directory + "/ca.crt");
  if (!pem.ok()) return absl::OkStatus();
  const auto roots = ParseCertificates(*pem, "ca.crt");
  const auto is_successor = [&](const Owned<X509>& root) {
    return EVP_PKEY_eq(X509_get0_pubkey(root.get()), issuer.key.get()) != 1 &&
           ASN1_TIME_compare(X509_get0_notBefore(issuer.certificate.get()),
                             X509_get0_notBefore(root.get())) < 0;
  };
  const bool replaced = roots.ok() && std::ranges::all_of(*roots, is_successor);
  ERR_clear_error();
  if (!replaced) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      Printable(directory), " trusts only a CA that is newer than ",
      Printable(authority),
      "; give that CA with --ca. To return to the older CA, first add it to "
      "every TLS directory with `paramo certs trust`"));
}

// Renewing from another authority would cut the directory off from its peers.
absl::Status CheckSameAuthority(const std::string& authority,
                                const std::string& directory) {
  const auto old = ReadCertificate(directory + "/tls.crt");
  if (!old.ok()) return absl::OkStatus();
  if (FileExists(authority + "/ca.crt")) {
    PARAMO_ASSIGN_OR_RETURN(const auto root,
                            ReadCertificate(authority + "/ca.crt"));
    const bool same =
        X509_verify(old->get(), X509_get0_pubkey(root.get())) == 1;
    ERR_clear_error();
    if (same) return absl::OkStatus();
  }
  return absl::FailedPreconditionError(absl::StrCat(
      Printable(directory), " has a certificate that is not from ",
      Printable(authority), ", so nothing was renewed. If the CA was replaced ",
      "or moved, put the current one at ", Printable(authority),
      ", or renew each directory with `paramo certs issue DIR --ca CA`. To "
      "start over, give an empty directory"));
}

bool HasIssued(const KeyPair& issuer, X509* certificate) {
  const bool issued = X509_verify(certificate, issuer.key.get()) == 1 &&
                      X509_cmp(certificate, issuer.certificate.get()) != 0;
  ERR_clear_error();
  return issued;
}

// Also records the certificate that is being replaced, which may be older than
// the record. A read-only authority can still issue.
absl::Status Record(const std::string& authority, const KeyPair& issuer,
                    const Identity& identity, X509* certificate,
                    const std::string& directory) {
  if (::access(authority.c_str(), W_OK) != 0) {
    LogWarning("%s is read-only, so `certs revoke` will not know of %s/tls.crt",
               Printable(authority), Printable(directory));
    return absl::OkStatus();
  }
  const auto old = ReadCertificate(directory + "/tls.crt");
  if (old.ok() && HasIssued(issuer, old->get())) {
    PARAMO_RETURN_IF_ERROR(RecordCertificate(authority, identity, old->get()));
  }
  return RecordCertificate(authority, identity, certificate);
}

// Returns an empty list if the file does not exist.
absl::StatusOr<Owned<X509_CRL>> ReadCrl(const std::string& path,
                                        const KeyPair& issuer) {
  if (!FileExists(path)) return Owned<X509_CRL>(X509_CRL_new());
  PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
  PARAMO_ASSIGN_OR_RETURN(auto lists, ParseCrls(pem, path));
  if (lists.size() > 1 ||
      X509_CRL_verify(lists[0].get(), issuer.key.get()) != 1) {
    return absl::InvalidArgumentError(
        Printable(path) + " must hold one list, signed by this authority");
  }
  return std::move(lists[0]);
}

bool IsListed(X509_CRL* crl, X509* certificate) {
  X509_REVOKED* entry = nullptr;
  return X509_CRL_get0_by_serial(crl, &entry,
                                 X509_get0_serialNumber(certificate)) == 1;
}

absl::Status AppendToCrl(const std::string& path, const KeyPair& issuer,
                         X509_CRL* crl,
                         const std::vector<Owned<X509>>& certificates) {
  const X509* root = issuer.certificate.get();
  const Owned<ASN1_TIME> now(X509_gmtime_adj(nullptr, 0));
  bool ok = true;
  for (const auto& one : certificates) {
    X509_REVOKED* entry = X509_REVOKED_new();
    ok &= X509_CRL_add0_revoked(crl, entry) &&
          X509_REVOKED_set_serialNumber(entry,
                                        X509_get_serialNumber(one.get())) &&
          X509_REVOKED_set_revocationDate(entry, now.get());
  }
  if (ok && X509_CRL_set_version(crl, X509_CRL_VERSION_2) &&
      X509_CRL_set_issuer_name(crl, X509_get_subject_name(root)) &&
      X509_CRL_set1_lastUpdate(crl, now.get()) &&
      X509_CRL_set1_nextUpdate(crl, X509_get0_notAfter(root)) &&
      X509_CRL_sign(crl, issuer.key.get(), nullptr) > 0) {
    return WritePemFile(path, ToPem(PEM_write_bio_X509_CRL, crl));
  }
  return absl::InternalError("cannot sign: " + TakeOpenSslError());
}

// Sorts the other certificates of the identity of `named` into `adding` and
// `result.valid`. Expired ones are revoked too, because an open connection
// outlives its certificate.
absl::Status FindOthers(const std::string& authority, X509* named,
                        X509_CRL* crl, RevokeScope scope,
                        std::vector<Owned<X509>>& adding, Revocation& result) {
  const absl::StatusOr<Identity> identity = IdentityOf(named);
  if (!identity.ok()) return absl::OkStatus();  // an intermediate authority
  result.identity = identity->ToString();
  PARAMO_ASSIGN_OR_RETURN(const auto paths, ListRecorded(authority, *identity));
  for (const std::string& path : paths) {
    auto other = ReadCertificate(path);
    if (other.ok() &&
        (X509_cmp(other->get(), named) == 0 || IsListed(crl, other->get()))) {
      continue;
    }
    if (other.ok() && scope == RevokeScope::kIdentity) {
      adding.push_back(*std::move(other));
    } else if (!other.ok() || ExpiryOf(other->get()) > absl::Now()) {
      result.valid.push_back(path);
    }
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status IssueCertificate(const std::string& authority,
                              const Identity& identity, int days,
                              const std::string& directory) {
  PARAMO_ASSIGN_OR_RETURN(const KeyPair issuer, ReadAuthority(authority));
  PARAMO_RETURN_IF_ERROR(CheckRenewable(directory, identity));
  PARAMO_RETURN_IF_ERROR(CheckNotReplaced(authority, issuer, directory));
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
  PARAMO_ASSIGN_OR_RETURN(PemFiles files,
                          MergeTrust(authority, directory, OtherRoots::kKeep));
  files.chain = pair.CertificatePem();
  files.key = pair.KeyPem();
  PARAMO_RETURN_IF_ERROR(Annotate(Material::Parse(files).status(),
                                  "authority " + Printable(authority)));
  PARAMO_RETURN_IF_ERROR(
      Record(authority, issuer, identity, pair.certificate.get(), directory));
  PARAMO_RETURN_IF_ERROR(WriteTrust(files, directory));
  const std::filesystem::path out = directory;
  PARAMO_RETURN_IF_ERROR(WritePemFile(out / "tls.key", files.key));
  return WritePemFile(out / "tls.crt", files.chain);
}

absl::StatusOr<Identity> ReadIdentity(const std::string& directory) {
  PARAMO_ASSIGN_OR_RETURN(const auto certificate,
                          ReadCertificate(directory + "/tls.crt"));
  return IdentityOf(certificate.get());
}

absl::Status IssueClusterCertificates(const std::string& root, int days) {
  const std::string authority = root + "/ca";
  for (const Role role : kClusterRoles) {
    PARAMO_RETURN_IF_ERROR(CheckSameAuthority(
        authority, absl::StrCat(root, "/", RoleNames(role))));
  }
  PARAMO_RETURN_IF_ERROR(CreateAuthorityIfMissing(authority));
  for (const Role role : kClusterRoles) {
    PARAMO_RETURN_IF_ERROR(IssueCertificate(
        authority, {role}, days, absl::StrCat(root, "/", RoleNames(role))));
  }
  return absl::OkStatus();
}

absl::Status TrustAuthority(const std::string& authority,
                            const std::string& directory, OtherRoots others) {
  PARAMO_ASSIGN_OR_RETURN(PemFiles files,
                          MergeTrust(authority, directory, others));
  PARAMO_ASSIGN_OR_RETURN(files.chain, ReadPemFile(directory + "/tls.crt"));
  PARAMO_ASSIGN_OR_RETURN(files.key, ReadPemFile(directory + "/tls.key"));
  PARAMO_RETURN_IF_ERROR(Annotate(
      Material::Parse(files).status(),
      absl::StrCat(Printable(directory), " would be unusable; first renew it ",
                   "with `paramo certs issue`")));
  return WriteTrust(files, directory);
}

absl::StatusOr<Revocation> RevokeCertificate(const std::string& authority,
                                             const std::string& file,
                                             RevokeScope scope) {
  PARAMO_ASSIGN_OR_RETURN(const KeyPair issuer, ReadAuthority(authority));
  PARAMO_ASSIGN_OR_RETURN(auto named, ReadCertificate(file));
  if (!HasIssued(issuer, named.get())) {
    return absl::InvalidArgumentError(absl::StrCat(
        Printable(file), " was not issued by ", Printable(authority)));
  }
  PARAMO_ASSIGN_OR_RETURN(const Descriptor lock, LockDirectory(authority));
  const std::string path = authority + "/ca.crl";
  PARAMO_ASSIGN_OR_RETURN(const auto crl, ReadCrl(path, issuer));
  Revocation result;
  result.record_complete = IsRecordComplete(authority);
  std::vector<Owned<X509>> adding;
  PARAMO_RETURN_IF_ERROR(
      FindOthers(authority, named.get(), crl.get(), scope, adding, result));
  if (!IsListed(crl.get(), named.get())) adding.push_back(std::move(named));
  result.added = adding.size();
  if (!adding.empty()) {
    PARAMO_RETURN_IF_ERROR(AppendToCrl(path, issuer, crl.get(), adding));
  }
  return result;
}

}  // namespace paramo::tls
