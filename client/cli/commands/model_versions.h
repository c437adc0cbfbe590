// The `paramo model` commands for versions and aliases.
#pragma once

#include "client/cli/commands.h"

namespace paramo::cli {

int RunModelPublish(const Args& args);
int RunModelVersions(const Args& args);
int RunModelPromote(const Args& args);
int RunModelRollback(const Args& args);
int RunModelUnalias(const Args& args);
int RunModelPrune(const Args& args);
int RunModelRetain(const Args& args);
int RunModelCopyVersion(const Args& args);
int RunModelBranch(const Args& args);
int RunModelResume(const Args& args);

}  // namespace paramo::cli
