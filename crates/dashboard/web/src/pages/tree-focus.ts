// The keyboard in the key tree. The whole tree is one stop for Tab, and the arrow keys move within it.
import { useLayoutEffect, useRef } from "preact/hooks";

const entriesOf = (tree: ParentNode) => [...tree.querySelectorAll<HTMLElement>(".entry")];

/** Returns the ref for the tree's element. Its stop is the focused entry, or else the selected or the first one. */
export function useSingleTabStop() {
  const ref = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const tree = ref.current;
    if (!tree) return;
    const update = () => {
      const entries = entriesOf(tree);
      const stop =
        entries.find((it) => it === document.activeElement) ??
        entries.find((it) => it.ariaCurrent === "true") ??
        entries[0];
      for (const entry of entries) entry.tabIndex = entry === stop ? 0 : -1;
    };
    // Folders load and open on their own, without rendering the tree's element again.
    const observer = new MutationObserver(update);
    observer.observe(tree, { subtree: true, childList: true, attributeFilter: ["aria-current"] });
    tree.addEventListener("focusin", update);
    return () => observer.disconnect();
  }, []);
  return ref;
}

/** Scrolls the tree, but not the page, until the entry is visible. */
export function scrollTreeTo(entry: HTMLElement) {
  const tree = entry.closest(".tree");
  if (!tree) return;
  const [inner, outer] = [entry.getBoundingClientRect(), tree.getBoundingClientRect()];
  if (inner.top < outer.top || inner.bottom > outer.bottom) tree.scrollTop += inner.top - outer.top - outer.height / 2;
}

/** Handles the arrow keys, Home and End while an entry has the focus. */
export function moveInTree(event: KeyboardEvent) {
  const entries = entriesOf(document);
  const index = entries.indexOf(event.target as HTMLElement);
  const entry = entries[index];
  if (!entry || !/^(Arrow|Home$|End$)/.test(event.key)) return;
  event.preventDefault();
  if (entry.ariaExpanded && event.key === (entry.ariaExpanded === "true" ? "ArrowLeft" : "ArrowRight")) entry.click();
  else if (event.key === "ArrowLeft") entry.closest(".stack")?.closest("li")?.querySelector("button")?.focus();
  else if (event.key.startsWith("Arrow")) entries[index + (event.key === "ArrowUp" ? -1 : 1)]?.focus();
  else entries.at(event.key === "Home" ? 0 : -1)?.focus();
}
