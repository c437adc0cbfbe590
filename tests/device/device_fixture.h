// A fixture whose parameter is the value of --device.
#pragma once

#include <gtest/gtest.h>

#include <memory>

#include "worker/compute/device_group.h"

namespace paramo {

class DeviceFixture : public ::testing::TestWithParam<const char*> {
 protected:
  static auto Open(const std::string& codec = "f32") {
    return DeviceGroup::Open(*DeviceChoice::Parse(GetParam()), codec);
  }

  void SetUp() override {
    auto opened = Open();
    if (absl::IsFailedPrecondition(opened.status())) {
      GTEST_SKIP() << opened.status();
    }
    ASSERT_TRUE(opened.ok()) << opened.status();
    devices_ = *std::move(opened);
  }

  void TearDown() override {
    if (devices_ == nullptr) return;
    EXPECT_EQ(devices_->status(), absl::OkStatus());
  }

  std::unique_ptr<DeviceGroup> devices_;  // null for the CPU
};

}  // namespace paramo
