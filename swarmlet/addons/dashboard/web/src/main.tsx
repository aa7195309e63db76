import { Compass } from "lucide-preact";
import { render } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useState } from "preact/hooks";
import { LocationProvider, Route, Router, useLocation } from "preact-iso/router";
import { checkSession, seesOnlySites, user } from "./api/client.ts";
import { Empty, Message, Notice, Page, type Parent } from "./components/basics.tsx";
import { Shell } from "./components/Shell.tsx";
import { link, SCOPE } from "./lib/links.ts";
import { Alerts } from "./pages/alerts.tsx";
import { BackupPage, Backups } from "./pages/backups.tsx";
import { Deploy } from "./pages/deploy.tsx";
import { Fleet, RolloutPage } from "./pages/fleet.tsx";
import { History } from "./pages/history.tsx";
import { Machines } from "./pages/machines.tsx";
import { NodePage, Nodes } from "./pages/nodes.tsx";
import { Overview } from "./pages/overview.tsx";
import { Routes } from "./pages/routes.tsx";
import { ServicePage, Services } from "./pages/services.tsx";
import { Entrance, SignIn, Welcome } from "./pages/signin.tsx";
import { StackPage, Stacks } from "./pages/stacks.tsx";
import { TaskPage, Tasks } from "./pages/tasks.tsx";
import { Account, UserPage, Users } from "./pages/users.tsx";
import { VolumePage, Volumes } from "./pages/volumes.tsx";

function App() {
  if (useLocation().path === link("welcome")) return <Welcome />;
  if (user.value === null) return <SignIn />;
  if (user.value === undefined) return <Connecting />;
  return (
    <Shell key={`${user.value.Name} ${user.value.Role}`}>
      <Boundary>
        <Router>
          <Route path={link("")} component={seesOnlySites() ? Fleet : Overview} />
          <Route path={link("fleet")} component={Fleet} />
          <Route path={`${link("fleet")}/:name`} component={RolloutPage} />
          <Route path={link("machines")} component={Machines} />
          <Route path={link("stacks")} component={Stacks} />
          <Route path={`${link("stacks")}/:name/:tab?`} component={StackPage} />
          <Route path={link("deploy")} component={Deploy} />
          <Route path={link("services")} component={Services} />
          <Route path={`${link("services")}/:name/:tab?`} component={ServicePage} />
          <Route path={link("tasks")} component={Tasks} />
          <Route path={`${link("tasks")}/:id/:tab?`} component={TaskPage} />
          <Route path={link("nodes")} component={Nodes} />
          <Route path={`${link("nodes")}/:name`} component={NodePage} />
          <Route path={link("volumes")} component={Volumes} />
          <Route path={`${link("volumes")}/:name`} component={VolumePage} />
          <Route path={link("backups")} component={Backups} />
          <Route path={`${link("backups")}/:id`} component={BackupPage} />
          <Route path={link("routes")} component={Routes} />
          <Route path={link("alerts")} component={Alerts} />
          <Route path={link("history")} component={History} />
          <Route path={link("users")} component={Users} />
          <Route path={`${link("users")}/:name`} component={UserPage} />
          <Route path={link("account")} component={Account} />
          <Route default component={NotFound} />
        </Router>
      </Boundary>
    </Shell>
  );
}

/** Until the daemon has said whose the stored session is. */
function Connecting() {
  const [error, setError] = useState("");
  useLayoutEffect(() => {
    const check = () => checkSession().catch((thrown: Error) => setError(thrown.message));
    check();
    const timer = setInterval(check, 3000);
    return () => clearInterval(timer);
  }, []);
  if (!error) return null;
  return (
    <Entrance title="Connecting">
      <Notice tone="warning">
        <Message text={error} /> The page keeps trying.
      </Notice>
    </Entrance>
  );
}

/** A view that fails leaves the navigation usable. */
function Boundary({ children }: Parent) {
  const { path } = useLocation();
  const [failedAt, setFailedAt] = useState("");
  const [error, reset] = useErrorBoundary((thrown) => {
    console.error(thrown);
    setFailedAt(path);
  });
  useEffect(() => {
    if (error && failedAt && failedAt !== path) reset();
  });
  if (!error) return children;
  return (
    <Page title="This view cannot be shown">
      <Notice tone="critical">Check the address, or reload the page. ({String(error)})</Notice>
    </Page>
  );
}

function NotFound() {
  return (
    <Page title="Not found">
      <Empty icon={Compass} title="There is no such page">
        <a href={link("")}>Go to the overview</a>
      </Empty>
    </Page>
  );
}

render(
  <LocationProvider scope={SCOPE}>
    <App />
  </LocationProvider>,
  document.body,
);
