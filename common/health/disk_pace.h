// The check that says when a disk sets the pace of training.
#pragma once

#include <string>
#include <vector>

#include "common/health/findings.h"

namespace paramo::health {

// Names the servers whose pushes wait for the disk most of the time. Empty if
// there is no such server.
std::string DescribeDiskPace(const std::vector<Process>& processes);

// The verdict is always good, because something always limits a cluster.
Result DiskPace(const Observation& seen);

}  // namespace paramo::health
