// The commands of `paramo`. Dispatch, the help of groups, shell completion and
// docs/reference/commands.md all come from this list.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "client/cli/commands.h"

namespace paramo::cli {

struct Command {
  const char* group;  // "" when the name stands alone
  const char* name;
  const char* summary;
  int (*run)(const Args& args);
};

std::span<const Command> Commands();

// Such as "table create".
std::string FullName(const Command& command);

// Returns the words that may follow `paramo GROUP`, or `paramo` if `group` is
// empty.
std::vector<std::string> ListWords(const std::string& group);

// Returns null if there is no such command. In every group, `describe` also
// finds `show`, and `delete` also finds `drop` and `remove`.
const Command* FindCommand(const std::string& group, const std::string& name);

int RunVersion(const Args& args);

}  // namespace paramo::cli
