#include "server/coordinator/preflight.h"

#include <algorithm>
#include <bit>
#include <filesystem>
#include <system_error>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/paths.h"
#include "common/etcd/security.h"
#include "common/transport/address.h"
#include "common/transport/server/advertise.h"
#include "common/transport/server/insecure.h"
#include "server/coordinator/coordinator.h"
#include "server/coordinator/dashboard/access.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

absl::Status PreflightAddresses(const CoordinatorOptions& options) {
  const bool may_expose = options.users.everyone || options.tls != nullptr;
  PARAMO_RETURN_IF_ERROR(CheckListen(options.listen, may_expose));
  PARAMO_RETURN_IF_ERROR(CheckListen(options.metrics_listen, may_expose));
  if (!options.metrics_listen.empty()) {
    PARAMO_RETURN_IF_ERROR(Annotate(
        ParseAddress(options.metrics_listen).status(), "--metrics-listen"));
  }
  if (!options.advertise.empty()) {
    PARAMO_RETURN_IF_ERROR(
        ChooseAdvertisedAddress(options.advertise, {}, {}).status());
  }
  if (options.dashboard_listen.empty()) return absl::OkStatus();
  const auto dashboard = ParseAddress(options.dashboard_listen);
  PARAMO_RETURN_IF_ERROR(Annotate(dashboard.status(), "--dashboard-listen"));
  return CheckDashboardAccess(*dashboard, options.dashboard_password_file);
}

// An address that does not parse is reported elsewhere.
bool NamesOtherHost(const std::string& text) {
  const absl::StatusOr<Address> address = ParseAddress(text);
  return address.ok() && !IsLoopback(*address);
}

}  // namespace

absl::Status CheckPlaintextBesideTls(const CoordinatorOptions& options) {
  if (options.tls == nullptr) return absl::OkStatus();
  const EtcdSecurityOptions& etcd = options.etcd_security;
  if (!options.insecure_etcd && etcd.ca_file.empty() &&
      etcd.cert_file.empty() &&
      std::ranges::any_of(options.etcd, NamesOtherHost)) {
    return absl::FailedPreconditionError(
        "--tls-dir does not cover etcd, so the cluster's state would cross the "
        "network in plaintext. Give --etcd-ca-file, or pass --insecure-etcd if "
        "the network is trusted");
  }
  if (!options.insecure_dashboard && !options.dashboard_password_file.empty() &&
      NamesOtherHost(options.dashboard_listen)) {
    return absl::FailedPreconditionError(
        "--tls-dir does not cover the dashboard, so its password would cross "
        "the network in plaintext. Put it on 127.0.0.1 behind an HTTPS proxy, "
        "or pass --insecure-dashboard if the network is trusted");
  }
  return absl::OkStatus();
}

absl::Status CheckStoreDirectory(const std::string& dir) {
  if (dir.empty()) {
    return absl::InvalidArgumentError(
        "no data directory; give --data-dir DIR, where the cluster's state "
        "is kept, or --store etcd://HOST:PORT,...");
  }
  std::error_code error;
  if (std::filesystem::exists(dir + kEmbeddedStorePath, error)) {
    return absl::OkStatus();
  }
  for (const auto& entry : std::filesystem::directory_iterator(dir, error)) {
    const std::string name = entry.path().filename().string();
    if (name == "lost+found") continue;  // a new volume has it
    return absl::FailedPreconditionError(absl::StrCat(
        dir, " is not a coordinator's data directory and not empty (it has ",
        Printable(name), "); give an empty or a new directory"));
  }
  return absl::OkStatus();
}

absl::Status PreflightCoordinator(const CoordinatorOptions& options) {
  PARAMO_RETURN_IF_ERROR(PreflightAddresses(options));
  if (options.shards != 0 && !std::has_single_bit(options.shards)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "--shards is ", options.shards, "; it must be a power of two"));
  }
  if (!options.etcd.empty()) {
    PARAMO_RETURN_IF_ERROR(ValidateName("cluster name", options.cluster_name));
    return ReadEtcdSecurity(options.etcd_security).status();
  }
  PARAMO_RETURN_IF_ERROR(CheckStoreDirectory(options.data_dir));
  return CheckCanMakeDirectory("--data-dir", options.data_dir);
}

}  // namespace paramo
