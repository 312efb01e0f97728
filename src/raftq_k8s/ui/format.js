/** Formats durations, times and sizes in the same style as `raftq status`. */

const UNITS = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];

/** Format a duration in seconds, for example as "290 ms", "1.4 s", "3 min 12 s" or "4 d 2 h". */
export function duration(seconds) {
  if (seconds < 0.9995) return `${milliseconds(seconds * 1000)}`;
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  const whole = Math.round(seconds);
  const first = UNITS.findIndex(([, size]) => whole >= size);
  const [unit, size] = UNITS[first];
  const text = `${Math.floor(whole / size)} ${unit}`;
  const [smaller, smallerSize] = UNITS[first + 1] ?? [];
  const rest = smaller ? Math.floor((whole % size) / smallerSize) : 0;
  return rest ? `${text} ${rest} ${smaller}` : text;
}

/** Format a duration in milliseconds, for example as "0.42 ms" or "12 ms". */
export function milliseconds(value) {
  return `${value < 1 ? value.toFixed(2) : value < 10 ? value.toFixed(1) : Math.round(value)} ms`;
}

export function ago(seconds) {
  if (seconds < 60) return seconds < 1 ? "just now" : `${Math.floor(seconds)} s ago`;
  return `${duration(seconds - (seconds % 60))} ago`;
}

/** Format a time in seconds since the epoch as the time of day in the browser's time zone. */
export function clock(seconds, withSeconds = true) {
  const time = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  return new Date(seconds * 1000).toLocaleTimeString([], withSeconds ? { ...time, second: "2-digit" } : time);
}

/** Format a time in seconds since the epoch as the time of day, and add the date unless it is today. */
export function dayAndTime(seconds) {
  const time = new Date(seconds * 1000);
  if (time.toDateString() === new Date().toDateString()) return clock(seconds);
  return `${time.toLocaleDateString([], { day: "numeric", month: "short" })} ${clock(seconds, false)}`;
}

/** Format a size of less than 1 GiB, for example as "412 B" or "1.2 MiB". */
export function bytes(size) {
  if (size < 1024) return `${size} B`;
  return size / 1024 < 1023.95 ? `${(size / 1024).toFixed(1)} KiB` : `${(size / 1024 ** 2).toFixed(1)} MiB`;
}

export function count(number, what) {
  return number === 1 ? `1 ${what}` : `${number.toLocaleString("en")} ${what}s`;
}
