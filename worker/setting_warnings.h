// Warns about settings that the worker accepts but that may not do what their
// author expects.
#pragma once

#include "worker/worker.h"

namespace paramo {

// Logs one warning per finding, which starts with the name of the setting.
// Cost: lists the data files.
void WarnAboutSettings(const WorkerOptions& options);

}  // namespace paramo
