// The control connection of a command.
#pragma once

#include <cstdio>

#include "absl/status/status.h"
#include "absl/strings/str_format.h"
#include "absl/time/time.h"
#include "client/cli/commands.h"
#include "client/core/control/control.h"

namespace paramo::cli {

// Reports on stderr when a call has to wait for the cluster.
class ClusterControl : public client::Control {
 public:
  explicit ClusterControl(const ClusterFlags& flags)
      : Control(flags.address, flags.tls) {
    set_retry_log([timeout = flags.timeout](const absl::Status& cause) {
      absl::FPrintF(stderr,
                    "paramo: waiting up to %s (--timeout) for the cluster: "
                    "%s\n",
                    absl::FormatDuration(timeout), cause.message());
    });
  }
};

}  // namespace paramo::cli
