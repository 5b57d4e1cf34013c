import { Hint } from "../components/basics";
import { AccountFields } from "./AccountFields";
import { ListField, TextField } from "./fields";
import { SyncFields } from "./SyncFields";

const AdoptedServer = ({ at }: { at: string }) => (
  <div className="tiles fields">
    <TextField field={`${at}.node`} label="Adopt from node" />
    <TextField field={`${at}.port`} label="Current port" numeric placeholder={3306} />
    <TextField field={`${at}.data_dir`} label="Data directory" help="Such as /var/lib/mysql." />
  </div>
);

export function MySQLFields() {
  return (
    <>
      <div className="tiles fields">
        <AccountFields driver="mysql" />
        <TextField field="mysql.server" label="Server program" help="Default: the installed mysqld or mariadbd." />
        <TextField field="mysql.port" label="Port" numeric help="Default: a free port." />
        <SyncFields driver="mysql" />
        <TextField field="mysql.binlog_dir" label="Binary log directory" help="Default: the resource's directory." />
      </div>
      <Hint>To adopt a running primary, name its node. Check it first with forestall preflight mysql.</Hint>
      <AdoptedServer at="mysql.adopt" />
      <ListField field="mysql.adopt_replicas" label="Adopted replica" initial={{}}>
        {(at) => <AdoptedServer at={at} />}
      </ListField>
    </>
  );
}
