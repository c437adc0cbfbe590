// The dashboard's files, which embed.cmake compiles into the coordinator.
#pragma once

#include <span>
#include <string_view>

namespace paramo {

struct DashboardFile {
  const char* path;  // "/index.html"
  const char* type;
  std::string_view content;
};

std::span<const DashboardFile> DashboardFiles();

}  // namespace paramo
