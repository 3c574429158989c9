// Numbers with their units.
import { language } from "./state";

export const NONE = "–";

export const count = (value?: number | null) => (value == null ? NONE : Math.round(value).toLocaleString("en"));
export const clock = (unixSeconds: number) => new Date(unixSeconds * 1000).toLocaleTimeString("en-GB");
export const dateTime = (unixSeconds: number) => new Date(unixSeconds * 1000).toLocaleString("sv");
const rounded = (value: number) => (value < 10 ? Number(value.toPrecision(2)) : Math.round(value));

export function latency(seconds?: number | null): string {
  if (seconds == null) return NONE;
  return seconds < 1 ? `${rounded(seconds * 1000)}\u00a0ms` : `${rounded(seconds)} s`;
}

export function duration(seconds: number): string {
  for (const [unit, length] of [
    ["day", 86400],
    ["hour", 3600],
    ["minute", 60],
  ] as const) {
    if (seconds >= 2 * length || seconds === length)
      return Math.round(seconds / length).toLocaleString(language.get(), { style: "unit", unit, unitDisplay: "long" });
  }
  return `${Math.max(0, Math.round(seconds))} ${language.get() === "en" ? "s" : "秒"}`;
}

export function size(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${rounded(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}
