// The shared styles come first, so that pages can override them.
import "./theme.css";
import "./base.css";
import "./components/components.css";

import { render } from "preact";
import { startSignIn } from "./api/client";
import { App } from "./app/App";
import { startRouter } from "./router";
import { startTheme } from "./theme";

startTheme();
startRouter();
await startSignIn();
render(<App />, document.getElementById("app")!);
