// What `paramo doctor` finds, one line per check.
#pragma once

#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/etcd/security.h"
#include "common/health/checks.h"

namespace paramo::cli {

using health::Finding;
using health::Verdict;

// One line per member of an etcd cluster: version, who leads, size, alarms;
// where there is a user, its password is tried. Empty when `endpoints` is;
// waits up to `timeout` for each.
std::vector<Finding> AskEtcd(const std::vector<std::string>& endpoints,
                             const EtcdSecurity& security,
                             absl::Duration timeout);

// Memory that may be used: the machine's, or the container's if that is less.
double AvailableGiB();

}  // namespace paramo::cli
