// An array argument that a call may read after the call has returned.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <type_traits>
#include <utility>
#include <vector>

#include "paramo/compiler.h"

namespace paramo {
inline namespace sdk {

// Accepts whatever std::span<const T> accepts. It owns a temporary or moved
// container, and borrows a named container, a view, or a pointer with a size.
//
// Cost: borrowing is free. Owning moves the container to the heap.
template <typename T>
class InputSpan : public std::span<const T> {
  using View = std::span<const T>;

 public:
  InputSpan() = default;

  template <typename Array,
            typename = std::enable_if_t<
                !std::is_same_v<std::remove_cvref_t<Array>, InputSpan> &&
                std::is_convertible_v<Array, View>>>
  InputSpan(Array&& array) {
    using Plain = std::remove_cvref_t<Array>;
    if constexpr (std::is_lvalue_reference_v<Array> ||
                  std::ranges::enable_borrowed_range<Plain>) {
      Borrow(std::forward<Array>(array));
    } else if constexpr (std::is_constructible_v<Plain, Array> &&
                         std::is_convertible_v<Plain&, View>) {
      Own(std::make_shared<Plain>(std::forward<Array>(array)));
    } else {
      Copy(std::forward<Array>(array));
    }
  }

  // A list in braces, such as {{1, 2, 3}}.
  template <size_t N>
  InputSpan(const T (&&list)[N]) {
    Copy(list);
  }

  template <typename First, typename EndOrSize,
            typename = std::enable_if_t<
                std::is_constructible_v<View, First, EndOrSize>>>
  InputSpan(First first, EndOrSize end) : View(first, end) {}

  // Null if the array is borrowed.
  const std::shared_ptr<const void>& owner() const { return owner_; }

 private:
  void Borrow(View view) { View::operator=(view); }
  template <typename Array>
  void Own(std::shared_ptr<Array> array) {
    Borrow(*array);
    owner_ = std::move(array);
  }
  void Copy(View view) {
    Own(std::make_shared<std::vector<T>>(view.begin(), view.end()));
  }

  std::shared_ptr<const void> owner_;  // shared with copies, parts and calls
};

}  // namespace sdk
}  // namespace paramo
