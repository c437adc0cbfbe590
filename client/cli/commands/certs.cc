// `paramo certs`: a certificate authority for --tls-dir.
#include <filesystem>

#include "absl/strings/match.h"
#include "client/cli/commands.h"
#include "common/base/status.h"
#include "common/tls/authority.h"
#include "common/tls/credentials.h"

namespace paramo::cli {
namespace {

void RequireText(Config& config, const char* name, const std::string& value) {
  config.Check([name, &value] {
    if (!value.empty()) return absl::OkStatus();
    return absl::InvalidArgumentError(absl::StrCat(name, " is required"));
  });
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
    config.Text("ca", authority, "directory with ca.crt and ca.key (required)")
        .Unit("DIR")
        .FlagOnly();
    RequireText(config, "--ca", authority);
  }

  void AddDays() {
    config.Int("days", days, {1, tls::kAuthorityDays}, "validity period")
        .FlagOnly();
  }

  int Show(const std::vector<std::string>& directories) const {
    Records records({"directory", "identity", "expires", "ca_expires"});
    const auto utc = [](absl::Time time) {
      return absl::FormatTime("%Y-%m-%dT%H:%M:%SZ", time, absl::UTCTimeZone());
    };
    for (const std::string& directory : directories) {
      const auto credentials = tls::Credentials::Open(directory);
      if (!credentials.ok()) return Fail(credentials.status());
      const auto material = (*credentials)->Current();
      records.Add({directory, material->identity.ToString(),
                   utc(material->expiry), utc(material->ca_expiry)});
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
  CertsCommand command("init", "create a CA and a certificate for each role",
                       "an existing CA in DIR/ca is kept");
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
  CertsCommand command("issue", "issue or renew a certificate",
                       "the TLS directory to write");
  Config& config = command.config;
  std::string role;
  std::string name;
  std::string prefix;
  command.AddAuthority();
  config.Text("role", role, "node, admin, trainer, reader or site (required)")
      .FlagOnly();
  RequireText(config, "--role", role);
  config.Text("name", name, "the holder, as shown in the audit log").FlagOnly();
  const Setting& scoped =
      config.Text("prefix", prefix, "allow only table and job names with it")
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
  const absl::Status issued = tls::IssueCertificate(command.authority, identity,
                                                    command.days, command.path);
  return issued.ok() ? command.Show({command.path}) : Fail(issued);
}

int RunCertsRevoke(const Args& args) {
  CertsCommand command("revoke", "add a certificate to the CA's ca.crl",
                       "a TLS directory, or a certificate file");
  command.AddAuthority();
  command.config.Example("paramo certs revoke certs/ads --ca certs/ca");
  if (auto status = command.config.ParseMain(args)) return *status;
  std::string file = command.path;
  if (std::error_code ignored; std::filesystem::is_directory(file, ignored)) {
    file += "/tls.crt";
  }
  const absl::Status revoked = tls::RevokeCertificate(command.authority, file);
  if (!revoked.ok()) return Fail(revoked);
  const std::string crl = command.authority + "/ca.crl";
  return ShowDone(command.format,
                  "revoked; now copy " + crl + " into every TLS directory",
                  {{"revoked", file}, {"crl", crl}});
}

int RunCertsDescribe(const Args& args) {
  CertsCommand command("describe", "check a TLS directory",
                       "holds ca.crt, tls.crt and tls.key");
  command.config.Example("paramo certs describe certs/node");
  if (auto status = command.config.ParseMain(args)) return *status;
  return command.Show({command.path});
}

}  // namespace paramo::cli
