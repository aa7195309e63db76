import { computed, effect, signal } from "@preact/signals";

export type Theme = "system" | "light" | "dark";
const ITEM = "swarmlet-theme";

export const theme = signal((localStorage.getItem(ITEM) ?? "system") as Theme);

const query = matchMedia("(prefers-color-scheme: dark)");
const prefersDark = signal(query.matches);
query.addEventListener("change", () => {
  prefersDark.value = query.matches;
});

export const isDark = computed(() =>
  theme.value === "system" ? prefersDark.value : theme.value === "dark",
);

effect(() => {
  document.documentElement.dataset.theme = theme.value;
  localStorage.setItem(ITEM, theme.value);
});
