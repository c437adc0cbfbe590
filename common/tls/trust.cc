#include "common/tls/trust.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/strings/str_format.h"
#include "common/base/status.h"
#include "common/tls/authority_files.h"
#include "common/tls/x509.h"

namespace paramo::tls {
namespace {

template <typename T>
using Parse = absl::StatusOr<std::vector<Owned<T>>> (*)(const std::string&,
                                                        const std::string&);

template <typename T>
absl::StatusOr<std::vector<Owned<T>>> ReadAll(const std::string& path,
                                              Parse<T> parse) {
  PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
  return parse(pem, path);
}

// Treats a damaged file as empty, but not one that cannot be read.
template <typename T>
absl::StatusOr<std::vector<Owned<T>>> ReadUsable(const std::string& path,
                                                 Parse<T> parse) {
  if (!FileExists(path)) return std::vector<Owned<T>>();
  PARAMO_ASSIGN_OR_RETURN(const std::string pem, ReadPemFile(path));
  return parse(pem, path).value_or(std::vector<Owned<T>>());
}

absl::Status MergeRoots(const std::string& authority,
                        const std::string& directory, OtherRoots others,
                        PemFiles& files) {
  PARAMO_ASSIGN_OR_RETURN(
      auto roots, ReadAll<X509>(authority + "/ca.crt", ParseCertificates));
  if (others == OtherRoots::kKeep) {
    PARAMO_ASSIGN_OR_RETURN(
        auto kept, ReadUsable<X509>(directory + "/ca.crt", ParseCertificates));
    for (auto& root : kept) {
      // A root that was signed again with the same key replaces its old form.
      const bool known = std::ranges::any_of(roots, [&](const auto& one) {
        return X509_subject_name_cmp(one.get(), root.get()) == 0 &&
               EVP_PKEY_eq(X509_get0_pubkey(one.get()),
                           X509_get0_pubkey(root.get())) == 1;
      });
      if (!known) roots.push_back(std::move(root));
    }
  }
  for (const auto& root : roots) {
    files.roots += ToPem(PEM_write_bio_X509, root.get());
  }
  return absl::OkStatus();
}

absl::Status MergeLists(const std::string& authority,
                        const std::string& directory, PemFiles& files) {
  const std::string path = authority + "/ca.crl";
  if (!FileExists(path)) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(files.crls["ca.crl"], ReadPemFile(path));
  PARAMO_ASSIGN_OR_RETURN(const auto ours,
                          ParseCrls(files.crls["ca.crl"], path));
  PARAMO_ASSIGN_OR_RETURN(
      const auto present,
      ReadUsable<X509_CRL>(directory + "/ca.crl", ParseCrls));
  for (const auto& list : present) {
    if (X509_CRL_cmp(list.get(), ours[0].get()) == 0) continue;  // by issuer
    const std::string name = absl::StrFormat(
        "ca-%08x.crl", X509_NAME_hash_ex(X509_CRL_get_issuer(list.get()),
                                         nullptr, nullptr, nullptr));
    files.crls[name] += ToPem(PEM_write_bio_X509_CRL, list.get());
  }
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<PemFiles> MergeTrust(const std::string& authority,
                                    const std::string& directory,
                                    OtherRoots others) {
  PemFiles files;
  PARAMO_RETURN_IF_ERROR(MergeRoots(authority, directory, others, files));
  PARAMO_RETURN_IF_ERROR(MergeLists(authority, directory, files));
  return files;
}

absl::Status WriteTrust(const PemFiles& files, const std::string& directory) {
  const std::filesystem::path out = directory;
  // In name order, so a moved list exists before ca.crl is replaced.
  for (const auto& [name, pem] : files.crls) {
    PARAMO_RETURN_IF_ERROR(WritePemFile(out / name, pem));
  }
  return WritePemFile(out / "ca.crt", files.roots);
}

}  // namespace paramo::tls
