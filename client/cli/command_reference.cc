#include "client/cli/command_reference.h"

#include "absl/strings/str_cat.h"
#include "client/cli/command_list.h"

namespace paramo::cli {
namespace {

constexpr char kIntroduction[] = R"(# Commands

This page is the output of `paramo help --markdown`. For the arguments and flags of a command, run `paramo help COMMAND`.

- `describe` shows a thing and `delete` deletes it, also where the table below has `show`, `drop` or `remove`.
- `paramo wait job` exits with 0 if the run has finished, with 3 if it has failed, and with 1 after a stop or a timeout; see [Waiting for a run](../train/daily.md#waiting-for-a-run).
- `-o json` is short for `--output json`.
- For completion, add `source <(paramo completion bash)` to `~/.bashrc`. With zsh, add `source <(paramo completion zsh)` to `~/.zshrc`, after `compinit`.

| Command | Purpose |
|---|---|
)";

}  // namespace

std::string FormatReference() {
  std::string page = kIntroduction;
  for (const Command& command : Commands()) {
    absl::StrAppend(&page, "| `paramo ", FullName(command), "` | ",
                    command.summary, " |\n");
  }
  return page;
}

}  // namespace paramo::cli
