// Gives PyTorch the device's streams and events. `torch.Stream`, `torch.Event`
// and the autograd engine all use this interface.
#pragma once

#include <c10/core/Stream.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>

#include <utility>

#include "tests/python/devices/backend/counts.h"
#include "tests/python/devices/backend/memory.h"
#include "tests/python/devices/backend/stream_order.h"
#include "tests/python/devices/backend/waits.h"

namespace counting {

class Guard final : public c10::impl::NoOpDeviceGuardImpl<kType> {
 public:
  using Device = c10::Device;
  using Stream = c10::Stream;

  Device exchangeDevice(Device) const override { return kDevice; }
  Device getDevice() const override { return kDevice; }
  void synchronizeDevice(c10::DeviceIndex) const override {
    const DeviceWork work;
    WaitFor(order.QueuedAnywhere());
  }

  Stream getStream(Device) const noexcept override {
    return Wrap(current_stream);
  }
  Stream getDefaultStream(Device) const override { return Wrap(0); }
  Stream getNewStream(Device, int) const override {
    return Wrap(order.AddStream());
  }
  Stream getStreamFromGlobalPool(Device, bool) const override {
    return Wrap(order.AddStream());
  }
  Stream exchangeStream(Stream stream) const noexcept override {
    return Wrap(std::exchange(current_stream, stream.id()));
  }
  bool queryStream(const Stream& stream) const override {
    const DeviceWork work;
    return order.IsComplete(order.Queued(stream.id()));
  }
  void synchronizeStream(const Stream& stream) const override {
    WaitForStream(stream.id());
  }
  // Older releases of PyTorch lack this method.
  // NOLINTNEXTLINE(modernize-use-override)
  bool isStreamCapturing(const Stream& stream) const {
    return order.IsCapturing(stream.id());
  }
  void recordDataPtrOnStream(const c10::DataPtr& data,
                             const Stream& stream) const override {
    RecordStream(data, stream.id());
  }

  void record(void** event, const Stream& stream, c10::DeviceIndex,
              c10::EventFlag) const override {
    const DeviceWork work;
    if (*event == nullptr) *event = new Clock;
    Unwrap(*event) = order.RecordEvent(stream.id());
  }
  void block(void* event, const Stream& stream) const override {
    const DeviceWork work;
    order.WaitForEvent(stream.id(), Unwrap(event));
  }
  bool queryEvent(void* event) const override {
    const DeviceWork work;
    return order.IsComplete(Unwrap(event));
  }
  void synchronizeEvent(void* event) const override { WaitFor(Unwrap(event)); }
  void destroyEvent(void* event, c10::DeviceIndex) const noexcept override {
    delete static_cast<Clock*>(event);
  }

 private:
  static Stream Wrap(StreamId stream) {
    return Stream(Stream::UNSAFE, kDevice, static_cast<c10::StreamId>(stream));
  }
  // An event is the work that precedes the event.
  static Clock& Unwrap(void* event) { return *static_cast<Clock*>(event); }
};

}  // namespace counting
