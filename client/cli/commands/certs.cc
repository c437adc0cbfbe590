// `paramo certs`: a certificate authority for --tls-dir.
#include <cstdio>
#include <filesystem>
#include <memory>

#include "absl/strings/match.h"
#include "absl/strings/str_split.h"
#include "client/cli/commands.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tls/authority.h"
#include "common/tls/credentials.h"
#include "common/tls/material.h"

namespace paramo::cli {
namespace {

void RequireText(Config& config, const char* name, const std::string& value) {
  config.Check([name, &value] {
    if (!value.empty()) return absl::OkStatus();
    return absl::InvalidArgumentError(absl::StrCat(name, " is required"));
  });
}

size_t CountRoots(const tls::Material& material) {
  const std::vector<absl::string_view> parts =
      absl::StrSplit(material.roots, "-----BEGIN");
  return parts.size() - 1;
}

Cell JsonList(const std::vector<std::string>& texts) {
  Cell cell("");
  cell.json = JsonValue::Array(texts);
  return cell;
}

std::string RevocationText(const tls::Revocation& done, tls::RevokeScope scope,
                           const std::string& crl) {
  std::string text = absl::StrCat(
      "revoked ", done.added,
      done.added == 1 ? " certificate" : " certificates", "; now copy ", crl,
      " into every TLS directory with `paramo certs trust`");
  if (!done.valid.empty()) {
    absl::StrAppend(&text, "\nThese certificates of ", done.identity,
                    scope == tls::RevokeScope::kIdentity
                        ? " cannot be read and remain valid:"
                        : " remain valid; --all revokes them too:");
    for (const std::string& path : done.valid) {
      absl::StrAppend(&text, "\n  ", Printable(path));
    }
  }
  if (!done.record_complete) {
    absl::StrAppend(&text,
                    "\nThis CA is older than its record of certificates. Any "
                    "that are not recorded remain valid until they expire or "
                    "the CA is replaced.");
  }
  return text;
}

using MaterialOrError = absl::StatusOr<std::shared_ptr<const tls::Material>>;

MaterialOrError ReadUsable(const std::string& directory) {
  PARAMO_ASSIGN_OR_RETURN(const auto credentials,
                          tls::Credentials::Open(directory));
  return credentials->Current();
}

// A revocation list is meant for every directory, also for those that it lists.
MaterialOrError ReadEvenIfRevoked(const std::string& directory) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, tls::PemFiles::Read(directory));
  PARAMO_ASSIGN_OR_RETURN(auto material, tls::Material::Parse(files));
  if (const auto own = material->CheckPeer(material->chain); !own.ok()) {
    std::fprintf(stderr, "warning: %s: %s\n", Printable(directory).c_str(),
                 std::string(own.status().message()).c_str());
  }
  return material;
}

// The arguments that the subcommands share.
struct CertsCommand {
  CertsCommand(const char* name, const char* summary, const char* path_help)
      : config(absl::StrCat("paramo certs ", name), summary) {
    config.LeaveFileAlone();
    config.Positional("dir", path, path_help);
    RequireText(config, "DIR", path);
    AddOutput(config, format.output);
  }

  void AddAuthority() {
    config.Text("ca", authority, "the CA's directory (required)")
        .Unit("DIR")
        .FlagOnly();
    RequireText(config, "--ca", authority);
  }

  void AddDays() {
    config
        .Int("days", days, {1, tls::kAuthorityDays},
             "days until the certificate expires")
        .FlagOnly();
  }

  int Show(const std::vector<std::string>& directories,
           MaterialOrError (*read)(const std::string&) = ReadUsable) const {
    Records records(
        {"directory", "identity", "expires", "ca_expires", "roots"});
    const auto utc = [](absl::Time time) {
      return absl::FormatTime("%Y-%m-%dT%H:%M:%SZ", time, absl::UTCTimeZone());
    };
    for (const std::string& directory : directories) {
      const MaterialOrError result = read(directory);
      if (!result.ok()) return Fail(result.status());
      const auto& material = *result;
      records.Add({directory, material->identity.ToString(),
                   utc(material->expiry), utc(material->ca_expiry),
                   CountRoots(*material)});
    }
    return ShowRecords(format, records);
  }

  Config config;
  ClusterFlags format;
  std::string path;
  std::string authority;
  int days = tls::kCertificateDays;
};

}  // namespace

int RunCertsInit(const Args& args) {
  CertsCommand command("init", "creates a CA and a certificate for each role",
                       "where to write them; a CA in DIR/ca is reused");
  command.AddDays();
  command.config.Example("paramo certs init certs");
  if (auto status = command.config.ParseMain(args)) return *status;
  const std::filesystem::path root = command.path;
  const absl::Status issued = tls::IssueClusterCertificates(root, command.days);
  if (!issued.ok()) return Fail(issued);
  return command.Show(
      {root / "node", root / "admin", root / "trainer", root / "reader"});
}

int RunCertsIssue(const Args& args) {
  CertsCommand command("issue", "issues or renews a certificate",
                       "the TLS directory to write");
  Config& config = command.config;
  std::string role;
  std::string name;
  std::string prefix;
  command.AddAuthority();
  config.Text("role", role, "node, admin, trainer, reader or site (required)")
      .FlagOnly();
  RequireText(config, "--role", role);
  const Setting& named =
      config.Text("name", name, "the holder, as shown in the audit log")
          .FlagOnly();
  const Setting& scoped =
      config
          .Text("prefix", prefix, "allow only tables and jobs with this prefix")
          .FlagOnly();
  command.AddDays();
  tls::Identity identity;
  config.Check([&]() -> absl::Status {
    if (absl::StrContains(role + name + prefix, ':')) {
      return absl::InvalidArgumentError(
          "--role, --name and --prefix must not contain a colon");
    }
    std::string text = role;
    if (scoped.given || !name.empty()) text += ":" + name;
    if (scoped.given) text += ":" + prefix;
    PARAMO_ASSIGN_OR_RETURN(identity, tls::Identity::Parse(text));
    return absl::OkStatus();
  });
  config.Example(
      "paramo certs issue certs/ads --ca certs/ca --role reader --prefix ads.");
  if (auto status = config.ParseMain(args)) return *status;
  // A renewal keeps the name and the prefix.
  if (const auto old = tls::ReadIdentity(command.path);
      old.ok() && old->role == identity.role && !named.given && !scoped.given) {
    identity = *old;
  }
  const absl::Status issued = tls::IssueCertificate(command.authority, identity,
                                                    command.days, command.path);
  return issued.ok() ? command.Show({command.path}) : Fail(issued);
}

int RunCertsTrust(const Args& args) {
  CertsCommand command(
      "trust", "adds a CA's root and revocation list to a TLS directory",
      "the TLS directory to change");
  bool only = false;
  command.AddAuthority();
  command.config.Switch("only", only, "remove all other roots").FlagOnly();
  command.config.Example("paramo certs trust certs/node --ca new/ca");
  if (auto status = command.config.ParseMain(args)) return *status;
  const absl::Status trusted = tls::TrustAuthority(
      command.authority, command.path,
      only ? tls::OtherRoots::kRemove : tls::OtherRoots::kKeep);
  return trusted.ok() ? command.Show({command.path}, ReadEvenIfRevoked)
                      : Fail(trusted);
}

int RunCertsRevoke(const Args& args) {
  CertsCommand command("revoke",
                       "adds a certificate to the CA's revocation list",
                       "a TLS directory, or a certificate file");
  command.AddAuthority();
  bool all = false;
  command.config
      .Switch("all", all, "also revoke its identity's other certificates")
      .FlagOnly();
  command.config.Example("paramo certs revoke certs/ads --ca certs/ca --all");
  if (auto status = command.config.ParseMain(args)) return *status;
  std::string file = command.path;
  if (std::error_code ignored; std::filesystem::is_directory(file, ignored)) {
    file += "/tls.crt";
  }
  const auto scope =
      all ? tls::RevokeScope::kIdentity : tls::RevokeScope::kCertificate;
  const auto done = tls::RevokeCertificate(command.authority, file, scope);
  if (!done.ok()) return Fail(done.status());
  const std::string crl = command.authority + "/ca.crl";
  const int shown = ShowDone(command.format, RevocationText(*done, scope, crl),
                             {{"revoked", file},
                              {"crl", crl},
                              {"added", done->added},
                              {"still_valid", JsonList(done->valid)},
                              {"record_complete", done->record_complete}});
  if (!all || done->valid.empty()) return shown;
  return Fail(absl::DataLossError("the CA's record is damaged"));
}

int RunCertsDescribe(const Args& args) {
  CertsCommand command("describe", "checks a TLS directory",
                       "the directory with ca.crt, tls.crt and tls.key");
  command.config.Example("paramo certs describe certs/node");
  if (auto status = command.config.ParseMain(args)) return *status;
  return command.Show({command.path});
}

}  // namespace paramo::cli
