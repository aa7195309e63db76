import { useEffect, useState } from "preact/hooks";
import { useLocation } from "preact-iso/router";
import { checkInvitation, signedOutBecause, signIn } from "../api/client.ts";
import { useSubmit } from "../components/Action.tsx";
import { Field, Message, Notice, type Parent, useTitle, VERBATIM } from "../components/basics.tsx";
import { Brand } from "../components/Shell.tsx";
import { link } from "../lib/links.ts";

export function Entrance({ title, children }: Parent & { title: string }) {
  useTitle(title);
  return (
    <main class="entrance">
      <Brand />
      <div class="card stack">
        <h1>{title}</h1>
        {children}
      </div>
    </main>
  );
}

export function NameField({ hint }: { hint?: string }) {
  return (
    <Field label="Name" hint={hint}>
      {(control) => (
        <input {...control} {...VERBATIM} name="Name" autocomplete="username" required />
      )}
    </Field>
  );
}

export const NAME_HINT = "Letters and digits, and . _ @ -";

/** Phones begin a word with a capital, and end it with a blank. */
export const newName = ({ Name = "" }: Record<string, string>) => Name.trim().toLowerCase();

export function NewPassword({ label = "Password" }: { label?: string }) {
  const attributes = { type: "password", autocomplete: "new-password", required: true } as const;
  return (
    <>
      <Field label={label} hint="At least 8 characters.">
        {(control) => <input {...control} {...attributes} name="Password" minLength={8} />}
      </Field>
      <Field label="Repeat it">
        {(control) => <input {...control} {...attributes} name="Again" />}
      </Field>
    </>
  );
}

/** Returns the password of a form with NewPassword. */
export function newPassword({ Password = "", Again }: Record<string, string>): string {
  if (Password !== Again) throw new Error("the two passwords differ");
  return Password;
}

export function SignIn() {
  const { onSubmit, isBusy, failure } = useSubmit((form) => signIn("session", form));
  return (
    <Entrance title="Sign in">
      <form class="stack" onSubmit={onSubmit}>
        {failure || (signedOutBecause.value && <Notice tone="neutral">{signedOutBecause}</Notice>)}
        <NameField />
        <Field label="Password">
          {(control) => (
            <input
              {...control}
              name="Password"
              type="password"
              autocomplete="current-password"
              required
            />
          )}
        </Field>
        <button type="submit" class="primary" aria-busy={isBusy}>
          Sign in
        </button>
      </form>
      <p class="muted small">
        No account? Ask an admin, or run <code>swarmlet dashboard invite</code> on a manager.
      </p>
    </Entrance>
  );
}

/** The view of a one-time link, whose token is the URL's fragment. */
export function Welcome() {
  const { route } = useLocation();
  const { onSubmit, isBusy, failure } = useSubmit(async (form) => {
    await signIn("invitation", {
      Token: location.hash.slice(1),
      Name: newName(form),
      Password: newPassword(form),
    });
    route(link(""), true);
  });
  const [refusal, setRefusal] = useState("");
  useEffect(() => {
    const check = () => checkInvitation(location.hash.slice(1)).then(setRefusal);
    check();
    addEventListener("hashchange", check);
    return () => removeEventListener("hashchange", check);
  }, []);
  if (refusal) {
    return (
      <Entrance title="This link does not work">
        <Notice tone="critical">
          <Message text={refusal} />
        </Notice>
        <p class="muted small">
          If you have used it yourself, <a href={link("")}>sign in</a>.
        </p>
      </Entrance>
    );
  }
  return (
    <Entrance title="Create your account">
      <form class="stack" onSubmit={onSubmit}>
        {failure}
        <NameField hint={NAME_HINT} />
        <NewPassword />
        <button type="submit" class="primary" aria-busy={isBusy}>
          Create account
        </button>
      </form>
      <p class="muted small">
        This link works once. If you have used it, <a href={link("")}>sign in</a>.
      </p>
    </Entrance>
  );
}
