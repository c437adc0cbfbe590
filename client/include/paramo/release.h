// The release of Paramo that this library belongs to.
#pragma once

#include <string>

namespace paramo {

// Returns "MAJOR.MINOR.PATCH".
std::string ReleaseVersion();

}  // namespace paramo
