// The dashboard of a node with access control and --redact-keys on. `root` is the administrator's certificate.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { PAGES, cells, eventually, given, launch, loaded, nokv, openTab } from "./browser.js";

const SECRET = "customer-4711";
const ROUTES = ["cluster", "samples", "store", "regions", "key-map", "slow", "events", "settings", "backups"];
const CERTIFICATES = given("NOKV_CERTS_DIR");

for (const command of [
  `region split 1 ${SECRET}`, `put ${SECRET} 1`, "user create root --role root", "role create viewer",
  "role grant viewer monitor", "user create mona --role viewer", "user create bob", "backup create",
]) await nokv(...command.split(" "));
await eventually(async () => void (await nokv("auth", "enable")));
const [monitor, nobody] = [await nokv("token", "create", "mona"), await nokv("token", "create", "bob")];

const browser = await launch();
after(() => browser.close());
const { page, complaints, visit } = await openTab(browser, { ignoreHTTPSErrors: true });

/** @param {string} token */
async function signIn(token) {
  await page.getByLabel("Token").fill(token);
  await page.keyboard.press("Enter");
}

/** @param {string} route @param {string} [token] */
const request = (route, token) => page.request.get(`${given("DASHBOARD")}/ui/api/${route}`,
  { headers: token ? { authorization: `Bearer ${token}` } : {} });

test("every route needs the permission monitor", async () => {
  for (const route of ROUTES) {
    const responses = await Promise.all([undefined, "nokv_wrong", nobody, monitor].map((it) => request(route, it)));
    assert.deepEqual(responses.map((response) => response.status()), [401, 401, 403, 200], route);
  }
  assert.equal((await page.request.get(`${given("DASHBOARD")}/metrics`)).status(), 401);
});

test("a user signs in with a token", async () => {
  await visit("overview");
  await signIn("nokv_wrong");
  await page.getByText("This token is unknown, revoked or expired.").waitFor();
  await signIn(nobody);
  await page.getByText(/bob.*monitor/).waitFor();
  await page.screenshot({ path: `${given("SCREENSHOTS")}/sign-in.png` });
  await signIn(monitor);
  assert.equal((await cells(page, "Stores"))[0][1], "Up");
  assert.ok(complaints.splice(0).every((text) => /status of 40[13]/.test(text)));
});

test("no page and no response contains a key", async () => {
  for (const address of PAGES) {
    await visit(address);
    await loaded(page, address);
    assert.ok(!(await page.content()).includes(SECRET), address);
  }
  await page.getByText("Listing backups requires the permission admin").waitFor();
  for (const route of ROUTES) assert.ok(!(await (await request(route, monitor)).text()).includes(SECRET), route);
  await visit("regions");
  assert.deepEqual((await cells(page, "Regions")).map((row) => row.slice(1, 3)), [["first key", "?"], ["?", "no end"]]);
  assert.deepEqual(complaints, []);
});

test("signing out and revoking the token each end the session", async () => {
  await page.getByRole("button", { name: "Sign out" }).click();
  await signIn(monitor);
  await cells(page, "Regions");
  await nokv("token", "revoke", /^mona-\w+/m.exec(await nokv("token", "list"))?.[0] ?? "");
  await page.getByText("This token is unknown, revoked or expired.").waitFor();
  assert.equal(await page.locator("table").count(), 0);
});

test("an administrator's certificate needs no token, and shows the backups", async () => {
  const [certPath, keyPath] = ["crt", "key"].map((suffix) => `${CERTIFICATES}/client.root.${suffix}`);
  const clientCertificates = [{ origin: given("DASHBOARD"), certPath, keyPath }];
  const administrator = await openTab(browser, { ignoreHTTPSErrors: true, clientCertificates });
  await administrator.visit("settings");
  assert.equal((await cells(administrator.page, "Backups"))[0][2], "Full");
  assert.deepEqual(administrator.complaints, []);
});
