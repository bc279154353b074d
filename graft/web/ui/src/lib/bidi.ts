/**
 * Escaping of bidirectional control characters, with which a param could reorder the text of an approval.
 *
 * This works on the document, so no component can forget it. Escaping API responses instead would change the values
 * that forms send back and that buttons copy.
 */

const CONTROLS = /\p{Bidi_Control}/gu;
const ATTRIBUTES = ["title", "aria-label", "placeholder", "alt"];

/** Remove the controls from text that the browser has formatted, such as a date in Arabic. */
export const withoutBidi = (text: string) => text.replace(CONTROLS, "");

function escapeNode(node: Node | null) {
  const text = node?.nodeValue;
  if (!node || !text || node.parentElement instanceof HTMLTextAreaElement) return; // its text is its value
  const escaped = text.replace(CONTROLS, (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`);
  if (escaped === text) return;
  if (node.parentElement instanceof HTMLOptionElement)
    node.parentElement.setAttribute("value", node.parentElement.value);
  node.nodeValue = escaped;
}

function escapeTree(root: Node) {
  const walker = document.createTreeWalker(root, NodeFilter.SHOW_ELEMENT | NodeFilter.SHOW_TEXT);
  for (let node: Node | null = root; node; node = walker.nextNode()) {
    if (node instanceof Element) for (const name of ATTRIBUTES) escapeNode(node.getAttributeNode(name));
    else escapeNode(node);
  }
}

/** Show the controls as `\u202e` from now on. Observers run before the browser paints. */
export function escapeBidiControls() {
  new MutationObserver((changes) => {
    for (const { target, addedNodes, attributeName } of changes) {
      escapeNode(attributeName ? (target as Element).getAttributeNode(attributeName) : target);
      addedNodes.forEach(escapeTree);
    }
  }).observe(document, { subtree: true, childList: true, characterData: true, attributeFilter: ATTRIBUTES });
}
