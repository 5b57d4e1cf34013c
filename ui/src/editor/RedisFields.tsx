import { Hint } from "../components/basics";
import { AccountFields } from "./AccountFields";
import { LinesField, ListField, TextField } from "./fields";

const AdoptedServer = ({ at }: { at: string }) => (
  <div className="tiles fields">
    <TextField field={`${at}.node`} label="Adopt from node" />
    <TextField field={`${at}.port`} label="Current port" numeric placeholder={6379} />
    <TextField field={`${at}.data_dir`} label="Data directory" placeholder="/var/lib/redis" />
    <TextField field={`${at}.config_file`} label="Configuration file" placeholder="/etc/redis/redis.conf" />
  </div>
);

export function RedisFields() {
  return (
    <>
      <div className="tiles fields">
        <AccountFields driver="redis" />
        <TextField field="redis.port" label="Port" numeric help="Default: a free port." />
        <TextField field="redis.tls.cert_file" label="TLS certificate file" help="Default: no encryption." />
        <TextField field="redis.tls.key_file" label="TLS key file" />
        <TextField field="redis.tls.ca_file" label="TLS CA file" />
      </div>
      <LinesField field="redis.modules" label="Modules" rows={2} help="One path with its arguments on each line." />
      <Hint>To adopt a running primary, name its node. Check it first with forestall preflight redis.</Hint>
      <AdoptedServer at="redis.adopt" />
      <ListField field="redis.adopt_replicas" label="Adopted replica" initial={{}}>
        {(at) => <AdoptedServer at={at} />}
      </ListField>
    </>
  );
}
