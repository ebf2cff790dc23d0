#include "peercore/registry/sketch.hpp"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

#include "peercore/crypto/base64.hpp"

namespace peercore::registry {
namespace {

// The first byte of the text form: version 1 in the high half, the level in the low one.
constexpr unsigned kFormat = 0x10;
// Check and sum of a cell.
constexpr std::size_t kSumBytes = sizeof(std::uint32_t) + sizeof(std::uint64_t);
// A number below 2^31, in bytes of 7 bits.
constexpr std::size_t kNumberBytes = 5;
constexpr std::uint64_t kMaxNumber = std::numeric_limits<std::int32_t>::max();

// Finalizer of SplitMix64 (Steele, Lea, Flood 2014; constants by Stafford).
std::uint64_t mix_position(std::uint64_t value) noexcept {
  value = (value ^ (value >> 30U)) * 0xBF58476D1CE4E5B9U;
  value = (value ^ (value >> 27U)) * 0x94D049BB133111EBU;
  return value ^ (value >> 31U);
}

// Finalizer of MurmurHash3 (Appleby): other constants, so that what collides here does not collide there.
std::uint32_t check_of(std::uint64_t value) noexcept {
  value = (value ^ (value >> 33U)) * 0xFF51AFD7ED558CCDU;
  value = (value ^ (value >> 33U)) * 0xC4CEB9FE1A85EC53U;
  return static_cast<std::uint32_t>(value >> 32U);
}

void append_number(std::string& out, std::uint64_t value) {
  for (; value >= 0x80U; value >>= 7U) {
    out += static_cast<char>(value | 0x80U);
  }
  out += static_cast<char>(value);
}

template <class T>
void append_little_endian(std::string& out, T value) {
  std::array<char, sizeof(T)> bytes{};
  for (std::size_t byte = 0; byte < sizeof(T); ++byte) {
    bytes[byte] = static_cast<char>(value >> (8U * byte));
  }
  out.append(bytes.data(), bytes.size());
}

/// Takes bytes from the front of a text that may be anything.
class Reader {
 public:
  explicit Reader(std::string_view bytes) : rest_(bytes) {}

  [[nodiscard]] bool done() const noexcept { return rest_.empty(); }

  // Nothing for one above the largest, and for one written longer than it has to be.
  std::optional<std::uint32_t> number() noexcept {
    std::uint64_t value = 0;
    for (std::size_t size = 0; size < std::min(rest_.size(), kNumberBytes); ++size) {
      const auto byte = static_cast<unsigned char>(rest_[size]);
      value |= std::uint64_t{byte & 0x7FU} << (7U * size);
      if (byte < 0x80U) {
        rest_.remove_prefix(size + 1);
        const bool valid = (byte != 0 || size == 0) && value <= kMaxNumber;
        return valid ? std::optional(static_cast<std::uint32_t>(value)) : std::nullopt;
      }
    }
    return std::nullopt;
  }

  // The caller has asked `has` first.
  template <class T>
  T little_endian() noexcept {
    T value = 0;
    for (std::size_t byte = 0; byte < sizeof(T); ++byte) {
      value |= static_cast<T>(T{static_cast<unsigned char>(rest_[byte])} << (8U * byte));
    }
    rest_.remove_prefix(sizeof(T));
    return value;
  }
  [[nodiscard]] bool has(std::size_t bytes) const noexcept { return rest_.size() >= bytes; }

 private:
  std::string_view rest_;
};

bool shares_none(const std::vector<std::uint64_t>& a, const std::vector<std::uint64_t>& b) {
  for (auto left = a.begin(), right = b.begin(); left != a.end() && right != b.end();) {
    if (*left == *right) {
      return false;
    }
    *left < *right ? ++left : ++right;
  }
  return std::adjacent_find(a.begin(), a.end()) == a.end() && std::adjacent_find(b.begin(), b.end()) == b.end();
}

}  // namespace

Sketch::Sketch(std::size_t level) : level_(level), cells_(kSizes[level]) {}

Sketch::Positions Sketch::positions(std::uint64_t fingerprint) const noexcept {
  // Other positions on each level: entries made to share their cells on one do not share them on the next.
  const std::uint64_t bits = mix_position(fingerprint + 0x9E3779B97F4A7C15U * (level_ + 1));
  const std::size_t part = cells_.size() / kHashes;
  Positions found{};
  for (std::size_t i = 0; i < kHashes; ++i) {
    found[i] = i * part + ((bits >> (16U * i)) & (part - 1));
  }
  return found;
}

void Sketch::toggle(std::uint64_t fingerprint, int by) noexcept {
  const std::uint32_t check = check_of(fingerprint);
  for (const std::size_t at : positions(fingerprint)) {
    Cell& cell = cells_[at];
    // Unsigned, as a sketch that arrived may hold any count.
    cell.count = static_cast<std::int32_t>(static_cast<std::uint32_t>(cell.count) + static_cast<std::uint32_t>(by));
    cell.check ^= check;
    cell.sum ^= fingerprint;
  }
}

void Sketch::subtract(const Sketch& other) noexcept {
  for (std::size_t at = 0; at < cells_.size(); ++at) {
    // Neither count is below zero, so this stays in range.
    cells_[at].count -= other.cells_[at].count;
    cells_[at].check ^= other.cells_[at].check;
    cells_[at].sum ^= other.cells_[at].sum;
  }
}

bool Sketch::holds_one(std::size_t at) const noexcept {
  const Cell& cell = cells_[at];
  if ((cell.count != 1 && cell.count != -1) || cell.sum == 0 || cell.check != check_of(cell.sum)) {
    return false;
  }
  const Positions places = positions(cell.sum);
  return std::find(places.begin(), places.end(), at) != places.end();
}

std::optional<Sketch::Differences> Sketch::differences(const Sketch& other) const {
  if (level_ != other.level_) {
    return std::nullopt;
  }
  Sketch rest = *this;
  rest.subtract(other);
  Differences found;
  std::vector<std::size_t> pending(cells_.size());
  for (std::size_t at = 0; at < pending.size(); ++at) {
    pending[at] = at;
  }
  while (!pending.empty()) {
    const std::size_t at = pending.back();
    pending.pop_back();
    if (!rest.holds_one(at)) {
      continue;
    }
    // Sets whose difference can be read have fewer differences than cells; cells made to go on for ever end here.
    if (found.mine.size() + found.theirs.size() == cells_.size()) {
      return std::nullopt;
    }
    const std::uint64_t fingerprint = rest.cells_[at].sum;
    const std::int32_t count = rest.cells_[at].count;
    (count > 0 ? found.mine : found.theirs).push_back(fingerprint);
    rest.toggle(fingerprint, -count);
    const Positions places = rest.positions(fingerprint);
    pending.insert(pending.end(), places.begin(), places.end());
  }
  std::sort(found.mine.begin(), found.mine.end());
  std::sort(found.theirs.begin(), found.theirs.end());
  const bool read = rest == Sketch(level_);
  return read && shares_none(found.mine, found.theirs) ? std::optional(std::move(found)) : std::nullopt;
}

// Each quarter of the table is a sketch of the same two sets by itself: with every element at a random place, squares
// of the differences of counts add up to the number of differing elements, plus a share of the difference in size.
// (Alon, Matias, Szegedy: "The Space Complexity of Approximating the Frequency Moments", 1996.)
std::size_t Sketch::estimate(const Sketch& other) const {
  if (level_ != other.level_) {
    return 0;
  }
  const double part = static_cast<double>(cells_.size()) / kHashes;
  double squares = 0;
  double sum = 0;
  for (std::size_t at = 0; at < cells_.size(); ++at) {
    const double difference = static_cast<double>(cells_[at].count) - other.cells_[at].count;
    squares += difference * difference;
    sum += difference;
  }
  squares /= kHashes;
  const double in_size = std::abs(sum) / kHashes;
  const double estimated = (squares - in_size * in_size / part) / (1 - 1 / part);
  return static_cast<std::size_t>(std::round(std::max(estimated, in_size)));
}

std::string Sketch::encode() const {
  std::string bytes(1, static_cast<char>(kFormat | level_));
  bytes.reserve(1 + cells_.size() * (kSumBytes + 2));
  const auto is_used = [](const Cell& cell) { return cell.count != 0; };
  for (auto cell = cells_.begin(); cell != cells_.end();) {
    append_number(bytes, static_cast<std::uint32_t>(cell->count));
    if (!is_used(*cell)) {
      const auto end = std::find_if(cell, cells_.end(), is_used);
      append_number(bytes, static_cast<std::uint64_t>(end - cell) - 1);
      cell = end;
      continue;
    }
    append_little_endian(bytes, cell->check);
    append_little_endian(bytes, cell->sum);
    ++cell;
  }
  return crypto::base64_encode(bytes);
}

bool Sketch::counts_agree() const noexcept {
  std::array<std::int64_t, kHashes> elements{};
  const std::size_t part = cells_.size() / kHashes;
  for (std::size_t at = 0; at < cells_.size(); ++at) {
    elements[at / part] += cells_[at].count;
  }
  return std::all_of(elements.begin(), elements.end(), [&](std::int64_t count) { return count == elements[0]; });
}

std::optional<Sketch> Sketch::decode(std::string_view text) {
  constexpr std::size_t kMaxBytes = 1 + kSizes[kLevels - 1] * (kNumberBytes + kSumBytes);
  if (text.size() > (kMaxBytes + 2) / 3 * 4) {
    return std::nullopt;
  }
  const auto bytes = crypto::base64_decode(text);
  if (!bytes || bytes->empty()) {
    return std::nullopt;
  }
  const unsigned level = static_cast<unsigned char>(bytes->front()) ^ kFormat;
  if (level >= kLevels) {
    return std::nullopt;
  }
  Sketch sketch(level);
  const bool read = sketch.read_cells(std::string_view(*bytes).substr(1));
  return read && sketch.counts_agree() ? std::optional(std::move(sketch)) : std::nullopt;
}

bool Sketch::read_cells(std::string_view bytes) {
  Reader reader(bytes);
  bool after_run = false;
  for (std::size_t at = 0; at < cells_.size();) {
    const auto count = reader.number();
    if (!count) {
      return false;
    }
    if (*count == 0) {
      const auto more = reader.number();
      if (after_run || !more || *more >= cells_.size() - at) {
        return false;
      }
      at += std::size_t{*more} + 1;
      after_run = true;
      continue;
    }
    if (!reader.has(kSumBytes)) {
      return false;
    }
    const auto check = reader.little_endian<std::uint32_t>();
    cells_[at++] = {static_cast<std::int32_t>(*count), check, reader.little_endian<std::uint64_t>()};
    after_run = false;
  }
  return reader.done();
}

}  // namespace peercore::registry
