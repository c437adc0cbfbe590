#include "common/base/private_directory.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <fstream>
#include <string>

namespace paramo {
namespace {

using std::filesystem::perms;

class PrivateDirectoryTest : public ::testing::Test {
 protected:
  void SetUp() override { ASSERT_NE(mkdtemp(root_.data()), nullptr); }
  void TearDown() override { std::filesystem::remove_all(root_); }

  perms ModeOf(const char* path) const {
    return std::filesystem::status(root_ + path).permissions();
  }

  std::string root_ = ::testing::TempDir() + "private-XXXXXX";
  std::error_code error_;
};

TEST_F(PrivateDirectoryTest, OnlyNewDirectoriesBecomePrivate) {
  std::filesystem::permissions(root_, perms::all);
  for (const char* path : {"/a/b/", "/a/b", ""}) {
    CreatePrivateDirectories(root_ + path, error_);
    EXPECT_FALSE(error_) << path << ": " << error_.message();
  }
  EXPECT_EQ(ModeOf(""), perms::all);
  EXPECT_EQ(ModeOf("/a"), perms::owner_all);
  EXPECT_EQ(ModeOf("/a/b"), perms::owner_all);
}

TEST_F(PrivateDirectoryTest, AFileInTheWayIsAnError) {
  std::ofstream(root_ + "/file") << "text";
  for (const char* path : {"/file", "/file/a"}) {
    CreatePrivateDirectories(root_ + path, error_);
    EXPECT_EQ(error_, std::errc::not_a_directory) << path;
  }
}

}  // namespace
}  // namespace paramo
