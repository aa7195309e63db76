import { KeyRound, Link, Plus, Shield, Trash2 } from "lucide-preact";
import { useLocation } from "preact-iso/router";
import { call, checkSession, endSession, may, path, user } from "../api/client.ts";
import { now, useLive } from "../api/live.ts";
import type { Invitation, Role, Token, User } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Copyable,
  Facts,
  Field,
  Loaded,
  Notice,
  Page,
  Section,
  Time,
  VERBATIM,
} from "../components/basics.tsx";
import { LICENSES } from "../components/Shell.tsx";
import { Table } from "../components/Table.tsx";
import { capitalized } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import { type Theme, theme } from "../lib/theme.ts";
import { NAME_HINT, NewPassword, newName, newPassword } from "./signin.tsx";

const DAY = 86_400e9;
const ROLES: Record<Role, string> = {
  viewer: "Sees state and logs, but no secrets or variables.",
  operator: "Also scales, restarts, rolls back and drains.",
  admin: "May do everything, which includes root on all nodes.",
};

const roleOf = ({ Role, Sites }: { Role: Role; Sites: string }) =>
  capitalized(Role) + (Sites && ` of the sites ${Sites}`);

function RoleField({ current = "viewer" }: { current?: Role }) {
  return (
    <fieldset class="choices">
      <legend>Role</legend>
      {Object.entries(ROLES).map(([role, meaning]) => (
        <label key={role}>
          <input type="radio" name="Role" value={role} defaultChecked={role === current} />
          <b>{capitalized(role)}</b>
          <small>{meaning}</small>
        </label>
      ))}
    </fieldset>
  );
}

export function Users() {
  const invite = async ({ Role }: Record<string, string>) => {
    const { Token, ExpiresAt } = await call<{ Token: string; ExpiresAt: string }>(
      "POST",
      "/swarmlet/invitations",
      { Role },
    );
    const result = (
      <>
        <p>
          Send this link to the new {Role}. It works once, and expires <Time at={ExpiresAt} />.
        </p>
        <Copyable what="link" text={`${location.origin}${link("welcome")}#${Token}`} />
      </>
    );
    return { result };
  };
  const add = async (form: Record<string, string>) => {
    await call("POST", "/swarmlet/users", {
      Name: newName(form),
      Role: form.Role,
      Password: newPassword(form),
    });
    return { done: `added ${newName(form)}` };
  };
  const actions = (
    <>
      <Action label="Invite" icon={Link} title="Invite a user" confirm="Create a link" run={invite}>
        <p>Whoever opens the link chooses a name and a password.</p>
        <RoleField />
      </Action>
      <Action
        label="Add a user"
        icon={Plus}
        look="primary"
        title="Add a user"
        confirm="Add"
        run={add}
      >
        <Field label="Name" hint={NAME_HINT}>
          {(control) => <input {...control} {...VERBATIM} name="Name" required />}
        </Field>
        <NewPassword />
        <RoleField />
      </Action>
    </>
  );
  return (
    <Page
      title="Users"
      subtitle="Who may use this dashboard and the API over the network."
      actions={may("admin") && actions}
    >
      <Loaded from={useLive<User[]>("/swarmlet/users")}>
        {(users) => (
          <Table
            label="users"
            rows={users}
            rowKey={(one) => one.Name}
            isSearchable
            columns={[
              {
                title: "Name",
                value: (one) => one.Name,
                cell: (one) => <a href={link("users", one.Name)}>{one.Name}</a>,
              },
              { title: "Role", value: roleOf },
              {
                title: "Signs in with",
                value: (one) => (one.HasPassword ? "Password" : "Tokens only"),
              },
              { title: "API tokens", value: (one) => one.Tokens.length },
              {
                title: "Added",
                rank: (one) => -Date.parse(one.CreatedAt),
                cell: (one) => <Time at={one.CreatedAt} />,
              },
            ]}
          />
        )}
      </Loaded>
      {may("admin") && <Invitations />}
    </Page>
  );
}

function Expiry({ at }: { at: string | null }) {
  if (!at) return <>Never</>;
  return Date.parse(at) <= now.value ? <Badge tone="warning" label="Expired" /> : <Time at={at} />;
}

function Invitations() {
  const open = useLive<Invitation[]>("/swarmlet/invitations", { watched: true, every: 60 }).data;
  const revoke = (one: Invitation) => async () => {
    await call("DELETE", path`/swarmlet/invitations/${one.ID}`);
    return { done: "revoked the invitation" };
  };
  if (!open?.length) return null;
  return (
    <Section title="Open invitations">
      <Table
        label="invitations"
        rows={open}
        rowKey={(one) => one.ID}
        columns={[
          { title: "Role", value: roleOf },
          { title: "Invited by", value: (one) => one.By || "root" },
          {
            title: "Created",
            rank: (one) => -Date.parse(one.CreatedAt),
            cell: (one) => <Time at={one.CreatedAt} />,
          },
          {
            title: "Expires",
            rank: (one) => Date.parse(one.ExpiresAt),
            cell: (one) => <Expiry at={one.ExpiresAt} />,
          },
          {
            title: "Actions",
            look: "actions",
            cell: (one) => (
              <Action
                label="Revoke"
                look="small"
                title="Revoke this invitation?"
                isDestructive
                run={revoke(one)}
              >
                <p>Its link stops working at once.</p>
              </Action>
            ),
          },
        ]}
      />
    </Section>
  );
}

export function UserPage({ name }: { name: string }) {
  const { route } = useLocation();
  const target = path`/swarmlet/users/${name}`;
  const live = useLive<User>(target);
  const setRole = async ({ Role }: Record<string, string>) => {
    await call("POST", `${target}/update`, { Role });
    await checkSession();
    return { done: `changed the role of ${name} to ${Role}` };
  };
  const remove = async () => {
    await call("DELETE", target);
    route(link("users"));
    return { done: `removed ${name}` };
  };
  const actions = live.data && may("admin") && (
    <>
      <Action label="Change role" icon={Shield} title={`Change the role of ${name}`} run={setRole}>
        <RoleField current={live.data.Role} />
      </Action>
      <Password name={name} />
      <Action
        label="Remove"
        icon={Trash2}
        title={`Remove ${name}?`}
        confirm="Remove user"
        isDestructive
        run={remove}
      >
        <p>This ends the user’s sessions and revokes the user’s API tokens. It cannot be undone.</p>
      </Action>
    </>
  );
  return (
    <Page title={name} parent={["Users", link("users")]} actions={actions}>
      <Loaded from={live}>
        {({ Role, Sites, CreatedAt }) => (
          <>
            <Facts
              facts={[
                ["Role", roleOf({ Role, Sites })],
                ["Rights", ROLES[Role]],
                ["Added", <Time key="" at={CreatedAt} />],
              ]}
            />
            <Tokens name={name} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

export function Account() {
  const { Name, Role, Sites } = user.value ?? { Name: "", Role: "viewer", Sites: "" };
  const choose = (one: Theme) => () => {
    theme.value = one;
  };
  return (
    <Page title="Your account" actions={<Password name={Name} />}>
      <Facts
        facts={[
          ["Name", Name],
          ["Role", roleOf({ Role, Sites })],
          ["Rights", ROLES[Role]],
        ]}
      />
      <Tokens name={Name} />
      <Section title="Theme">
        <fieldset class="segments" aria-label="Theme">
          {(["system", "light", "dark"] as const).map((one) => (
            <button
              key={one}
              type="button"
              aria-pressed={theme.value === one}
              onClick={choose(one)}
            >
              {capitalized(one)}
            </button>
          ))}
        </fieldset>
      </Section>
      <p class="muted small">
        This page uses open-source libraries.{" "}
        <a href={LICENSES} target="_blank" rel="noopener">
          Read their licences
        </a>
        .
      </p>
    </Page>
  );
}

function Password({ name }: { name: string }) {
  const isOwn = name === user.value?.Name;
  const run = async (form: Record<string, string>) => {
    const change = { Password: newPassword(form), CurrentPassword: form.Current };
    await call("POST", path`/swarmlet/users/${name}/password`, change);
    if (!isOwn) return { done: `changed the password of ${name}` };
    endSession("Your password has been changed. Sign in with the new one.");
    return {};
  };
  return (
    <Action
      label="Change password"
      icon={KeyRound}
      title={isOwn ? "Change your password" : `Change the password of ${name}`}
      run={run}
    >
      {isOwn && (
        <Field label="Current password">
          {(control) => (
            <input
              {...control}
              name="Current"
              type="password"
              autocomplete="current-password"
              required
            />
          )}
        </Field>
      )}
      <NewPassword label="New password" />
      <p>This signs {isOwn ? "you" : name} out everywhere. API tokens stay valid.</p>
    </Action>
  );
}

function Tokens({ name }: { name: string }) {
  const target = path`/swarmlet/users/${name}/tokens`;
  const create = async (form: Record<string, string>) => {
    const { Token } = await call<{ Token: string }>("POST", target, {
      Name: newName(form),
      TTL: Number(form.Days) * DAY,
    });
    const result = (
      <>
        <Copyable what="token" text={Token} />
        <Notice tone="warning">Copy it now. It is not shown again.</Notice>
      </>
    );
    return { result };
  };
  const revoke = (token: Token) => async () => {
    await call("DELETE", `${target}/${encodeURIComponent(token.Name)}`);
    return { done: `revoked ${token.Name}` };
  };
  const button = (
    <Action
      label="Create a token"
      icon={Plus}
      look="small"
      title="Create an API token"
      confirm="Create"
      run={create}
    >
      <p>A program with this token has the rights of {name}.</p>
      <Field label="Name" hint={NAME_HINT}>
        {(control) => <input {...control} {...VERBATIM} name="Name" required />}
      </Field>
      <Field label="Expires">
        {(control) => (
          <select {...control} name="Days">
            <option value="90">In 90 days</option>
            <option value="365">In a year</option>
            <option value="0">Never</option>
          </select>
        )}
      </Field>
    </Action>
  );
  return (
    <Section title="API tokens" actions={button}>
      <Loaded from={useLive<Token[]>(target)}>
        {(tokens) => (
          <Table
            label="API tokens"
            rows={tokens}
            rowKey={(one) => one.Name}
            columns={[
              { title: "Name", value: (one) => one.Name },
              {
                title: "Created",
                value: (one) => one.CreatedAt,
                cell: (one) => <Time at={one.CreatedAt} />,
              },
              {
                title: "Expires",
                value: (one) => one.ExpiresAt ?? "never",
                cell: (one) => <Expiry at={one.ExpiresAt} />,
              },
              {
                title: "Actions",
                look: "actions",
                cell: (one) => (
                  <Action
                    label="Revoke"
                    look="small"
                    title={`Revoke ${one.Name}?`}
                    isDestructive
                    run={revoke(one)}
                  >
                    <p>
                      Programs that use this token lose their access at once. It cannot be undone.
                    </p>
                  </Action>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}
