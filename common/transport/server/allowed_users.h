// Whom a listener without TLS serves, besides its own user and root.
#pragma once

#include <string>

namespace paramo {

class Config;
struct Setting;

struct AllowedUsers {
  bool everyone = false;   // also on other hosts
  std::string group = {};  // a name or a number; empty: none
};

// Declares --allow-group and --insecure-listen, and returns the latter.
Setting& DeclareAllowedUsers(Config& config, AllowedUsers& users);

}  // namespace paramo
