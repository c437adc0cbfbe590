// `paramo wait ...`: blocks until a cluster, a job or a version is ready.
#pragma once

#include "client/cli/commands.h"

namespace paramo::cli {

int RunWaitCluster(const Args& args);
int RunWaitJob(const Args& args);
int RunWaitVersion(const Args& args);

}  // namespace paramo::cli
