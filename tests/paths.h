// The folders of the checkout and of its programs. Only paths.cc is compiled
// with their names, so checkouts share the other objects through ccache.
#pragma once

#include <string>
#include <string_view>

namespace paramo::test {

std::string SourcePath(std::string_view relative);
// An absolute `name` is returned as it is.
std::string ProgramPath(std::string_view name);

}  // namespace paramo::test
