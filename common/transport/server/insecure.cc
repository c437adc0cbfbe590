#include "common/transport/server/insecure.h"

#include "absl/strings/str_cat.h"
#include "absl/time/time.h"
#include "common/base/log.h"
#include "common/transport/address.h"

namespace paramo {
namespace {

bool IsExposed(const std::string& listen) {
  auto address = ParseAddress(listen);
  return address.ok() && !IsLoopback(*address);
}

}  // namespace

absl::Status CheckListen(const std::string& listen, bool insecure_listen) {
  if (insecure_listen || !IsExposed(listen)) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      listen,
      " can be reached from other machines, and TLS is off: anyone "
      "who reaches it can read and change parameters. Listen on 127.0.0.1, "
      "set --tls-dir (docs/operate/security.md), or "
      "pass --insecure-listen if the network itself is trusted"));
}

InsecureWarning::InsecureWarning(const std::vector<std::string>& listen) {
  std::string exposed;
  for (const std::string& address : listen) {
    if (!IsExposed(address)) continue;
    absl::StrAppend(&exposed, exposed.empty() ? "" : ", ", address);
  }
  if (exposed.empty()) return;
  thread_.Start("insecure", [exposed] {
    LogWarning("INSECURE: %s is open to other machines without TLS", exposed);
    return absl::Minutes(1);
  });
}

}  // namespace paramo
