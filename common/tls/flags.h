// The --tls-dir setting of every program.
#pragma once

#include "common/config/config.h"
#include "common/tls/credentials_ptr.h"

namespace paramo::tls {

// Parsing opens the directory, before any check that is declared later.
Setting& DeclareDirectory(Config& config, CredentialsPtr& credentials);

}  // namespace paramo::tls
