// npm's oidc-provider: node provider.mjs PORT APPLICATION_URL. A second use of a refresh token revokes its grant.
import {createRequire} from 'node:module';
import process from 'node:process';

const [port, application] = process.argv.slice(2);
const {default: Provider} = await import(createRequire(`${process.env.OIDC_PROVIDER}/`).resolve('oidc-provider'));
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{
    client_id: 'wiki', client_secret: 'secret', grant_types: ['authorization_code', 'refresh_token'],
    redirect_uris: [`${application}/callback`], post_logout_redirect_uris: [`${application}/bye`],
  }],
  claims: {email: ['email']},
  findAccount: (_, sub) => ({accountId: sub, claims: () => ({sub, email: `${sub}@example.com`})}),
  features: {introspection: {enabled: true}},
  issueRefreshToken: () => true,
  rotateRefreshToken: true,
  ttl: {AccessToken: 8},
});
const counts = {refreshes: 0, errors: 0};
provider.on('grant.success', ({oidc}) => { counts.refreshes += Number(oidc.params.grant_type === 'refresh_token'); });
provider.on('grant.error', () => { counts.errors += 1; });
provider.use((context, next) => context.path === '/counts' ? Object.assign(context, {body: JSON.stringify(counts)}) : next());
provider.listen(Number(port), '127.0.0.1');
