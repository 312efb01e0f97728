/**
 * Access to `localStorage` and `sessionStorage`. If the browser blocks them, as it does when cookies are disabled, a
 * plain object takes their place until the page is closed or reloaded.
 */

function open(name) {
  try {
    return window[name] ?? {};
  } catch {
    return {};
  }
}

export const ofBrowser = open("localStorage");
export const ofTab = open("sessionStorage");
