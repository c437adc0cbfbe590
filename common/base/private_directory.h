// Makes the directories that hold rows or a cluster's state.
#pragma once

#include <filesystem>
#include <system_error>

namespace paramo {

// Like std::filesystem::create_directories, but other users cannot enter the
// new directories. Those that exist keep their permissions.
void CreatePrivateDirectories(const std::filesystem::path& path,
                              std::error_code& error);

}  // namespace paramo
