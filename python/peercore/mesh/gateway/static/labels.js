// Shortens the names in the picture, where text cannot wrap, without making two of them look the same.

const HEAD_CHARS = 7, TAIL_CHARS = 8, PART_CHARS = 3;

const headOf = (name) => name.slice(0, HEAD_CHARS);
const tailOf = (name) => name.slice(-TAIL_CHARS);
const isLong = (name) => name.length > HEAD_CHARS + 1 + TAIL_CHARS;

/** Returns both ends of a long name, and the parts between them that tell it from the other `names`. */
export function shorten(name, names) {
  if (!isLong(name)) return name;
  const hasSameEnds = (other) => isLong(other) && headOf(other) === headOf(name) && tailOf(other) === tailOf(name);
  const lookalikes = names.filter((other) => other !== name && hasSameEnds(other));
  const label = [headOf(name), ...distinctParts(name, lookalikes), tailOf(name)].join("…");
  return label.length < name.length ? label : name;
}

function distinctParts(name, others) {
  if (!others.length) return [];
  let start = 0;
  while (others.every((other) => other[start] === name[start])) start++;
  const partOf = (each) => each.slice(start, start + PART_CHARS);
  return [partOf(name), ...distinctParts(name, others.filter((other) => partOf(other) === partOf(name)))];
}
