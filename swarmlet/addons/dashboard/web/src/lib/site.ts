/**
 * Below /ui/sites/NAME/ a hub's dashboard shows that site of its fleet.
 *
 * Going to a site or back loads the page again, so nothing of one swarm is ever shown as another's.
 */

/** "" if the page shows the swarm that serves it. */
export const SITE = /^\/ui\/sites\/([a-z0-9][a-z0-9._-]*)(\/|$)/.exec(location.pathname)?.[1] ?? "";
