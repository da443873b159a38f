// Records Kafka's principals: java -cp kafka-clients-4.4.0.jar Record.java > kafka.tsv
import java.io.PrintStream;
import java.util.HexFormat;
import javax.security.auth.x500.X500Principal;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

public class Record {
    static final String[] SUBJECTS = {
        "CN=shop", "CN=Shop,OU=Live,O=Acme\\, Inc.,L=Köln,ST=NRW,C=DE", "C=DE,O=x,CN=shop", "CN=a+UID=b,DC=example,DC=org",
        "EMAILADDRESS=a@example.org,SERIALNUMBER=12,T=boss,STREET=Main 1,CN=a/b", "CN=\"  a  b \",OU=x,OU=y",
        "CN=\\#a\\=b\\+\\<\\>\\;\\\"\\\\#", "CN=a\\00b,OU=", "CN=#12023132,OU=#14026162",
    };
    static final String[] RULES = {
        "DEFAULT", "RULE:^CN=(.*?),OU=Live.*$/$1/L, DEFAULT", "RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U",
        "RULE:^CN=([^,]*),OU=(.*?),.*$/$1_at_$2/,RULE:^CN=(\\w+)$/$1$2$10\\$/,", "RULE:.*/one/", "RULE:^.*/one/", "RULE:CN=(.*?)/<$1>/",
        "RULE:.*?/-/", "RULE:^.*CN=a\\/(?<rest>.*)$/x\\/${rest}/", "RULE:(?i)^cn=(x)?(shop)$/$1$2$0/",
    };

    public static void main(String[] args) throws Exception {
        PrintStream out = new PrintStream(System.out, true, "UTF-8");
        for (String subject : SUBJECTS) {
            byte[] der = new X500Principal(subject).getEncoded();
            for (String rules : RULES) {
                String name;
                try {
                    name = SslPrincipalMapper.fromRules(rules).getName(new X500Principal(der).getName());
                } catch (java.io.IOException noRuleMatches) {
                    name = "";
                }
                out.println(rules + "\t" + name + "\t" + HexFormat.of().formatHex(der));
            }
        }
    }
}
