/** The template tag that turns markup into Preact's elements. */

import htm from "./htm.js";
import { h } from "./preact.js";

export const html = htm.bind(h);
