# Completions of bkctl for bash, made from its command tree by `bkctl completion bash`.

_bkctl_node() { # PATH: sets verbs, options (NAME=VALUES where they take one) and places (VALUES of arguments)
    verbs='' options='' places='' aliases='' # aliases: ALIAS=VERB
    case $1 in
    '') verbs='demo cluster health top events bookie ledger log autorecovery rack gc disk scrub metadata undo pulsar bench exporter doctor journal entrylog index cookie context repl explain generate debug shell completion man version' aliases='stream=log streams=log ledgers=ledger bookies=bookie' options='--version -h --help' ;;
    ' demo') options='--keep --no-headers -h --help' ;;
    ' cluster') verbs='up down bookie status df self-test rebalance rolling-restart wait-healthy certificates nuke init info' aliases='show=info describe=info get=info inspect=info' options='-h --help' ;;
    ' cluster up') options='-n= --bookies= --dir=@directories -d --detach --base-port= --no-autorecovery --secure --no-headers -h --help' ;;
    ' cluster down') options='--dir=@directories --dry-run --no-headers --query= -h --help' ;;
    ' cluster bookie') verbs='stop kill start add logs' aliases='create=add new=add' options='-h --help' ;;
    ' cluster bookie stop') options='--dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' cluster bookie kill') options='--dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' cluster bookie start') options='--dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' cluster bookie add') options='--dry-run --no-headers --query= -h --help' ;;
    ' cluster bookie logs') options='-f --follow -n= --last= -h --help' places='@bookies' ;;
    ' cluster status') options='-w --watch --refresh= --no-headers --query= -h --help' ;;
    ' cluster df') options='--by=bookie|rack|cluster --baseline=@files --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' cluster self-test') options='--within= --dry-run --no-headers --query= -h --help' ;;
    ' cluster rebalance') options='--max-skew= --rate= --max-bytes= --no-gc --dry-run --no-headers --query= -h --help' ;;
    ' cluster rolling-restart') options='--exec= --bookie-timeout= --pause= --ignore= --resume --start-over --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' cluster wait-healthy') options='--code= --fail-on= --bookie=@bookies --allow-warnings --refresh= --no-headers --query= -h --help' ;;
    ' cluster certificates') options='--client= --dir=@directories --renew --dry-run --no-headers --query= -h --help' places='-...' ;;
    ' cluster nuke') options='--dry-run --confirm= --no-headers --query= -h --help' ;;
    ' cluster init') options='--dry-run --confirm= --no-headers --query= -h --help' ;;
    ' cluster info') options='--no-headers --query= -h --help' ;;
    ' health') options='--detail --format=nagios|prom --mute= --unmute= --no-ledgers --codes --explain= --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' top') options='--once --refresh= --screen= --record=@files --replay=@files --web --port= --host= --allow-remote --no-headers -h --help' ;;
    ' events') options='-f --follow --since= --replay=@files --ledgers --no-ledgers --refresh= --no-headers --query= -h --help' ;;
    ' bookie') verbs='start config list show why-readonly probe ping du maintenance ok-to-stop readonly decommission recover expand log-level flush id files init layout format' aliases='ls=list describe=show get=show info=show inspect=show' options='-h --help' ;;
    ' bookie start') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --force-read-only --accept-empty --accept-missing --pid-file=@files --standalone -h --help' ;;
    ' bookie config') verbs='get diff lint set reload' aliases='show=get describe=get info=get inspect=get' options='-h --help' ;;
    ' bookie config get') options='-c=@files --conf=@files --bookie=@bookies --no-headers --query= -h --help' places='-...' ;;
    ' bookie config diff') options='-c=@files --conf=@files --bookie=@bookies --against= --no-headers --query= -h --help' ;;
    ' bookie config lint') options='-c=@files --conf=@files --no-headers --query= -h --help' ;;
    ' bookie config set') options='-c=@files --conf=@files --dry-run --no-headers --query= -h --help' places='-...' ;;
    ' bookie config reload') options='-c=@files --conf=@files --all --pid= --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie list') options='--rw --ro --lost --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' bookie show') options='--no-headers --query= -h --help' places='@bookies' ;;
    ' bookie why-readonly') options='-c=@files --conf=@files --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie probe') options='-c=@files --conf=@files --address= --live --ready --write --allow-readonly --within= --dry-run --no-headers --query= -h --help' places='@bookies' ;;
    ' bookie ping') options='--all -n= --count= --interval= --write --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie du') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --by=ledger|age|state|log|topic|namespace --no-metadata --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' bookie maintenance') verbs='start stop list' aliases='ls=list' options='-h --help' ;;
    ' bookie maintenance start') options='--for= --reason= --extend --ignore= --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie maintenance stop') options='--all --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie maintenance list') options='--no-headers --query= -w --watch --refresh= -h --help' ;;
    ' bookie ok-to-stop') options='--for-restart --explain -E= --ensemble= --trust-registration --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie readonly') options='-c=@files --conf=@files --all --dry-run --no-headers --query= -h --help' places='on|off|status @bookies...' ;;
    ' bookie decommission') options='--rate= --grace= --accept-loss=@files --if-down --keep-cookie --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie recover') options='--ledger=@ledgers --skip-open --rate= --grace= --no-gc --ignore-space --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie expand') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --dry-run --no-headers --query= -h --help' ;;
    ' bookie log-level') options='-c=@files --conf=@files --all --dry-run --no-headers --query= -h --help' places='debug|info|warning|error @bookies...' ;;
    ' bookie flush') options='-c=@files --conf=@files --all --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' bookie id') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --explain --no-headers --query= -h --help' ;;
    ' bookie files') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --type=journal|entrylog|index|cookie|mark|status|other --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' bookie init') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --no-headers --query= -h --help' ;;
    ' bookie layout') verbs='upgrade finalize rollback' options='-h --help' ;;
    ' bookie layout upgrade') options='-c=@files --conf=@files --dry-run --no-headers --query= -h --help' ;;
    ' bookie layout finalize') options='-c=@files --conf=@files --dry-run --no-headers --query= -h --help' ;;
    ' bookie layout rollback') options='-c=@files --conf=@files --accept-loss --dry-run --confirm= --no-headers --query= -h --help' ;;
    ' bookie format') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --delete-cookie --accept-loss --dry-run --confirm= --no-headers --query= -h --help' ;;
    ' ledger') verbs='list show create write read tail delete fence recover diagnose verify replicas owner export import lac accept-loss' aliases='ls=list describe=show get=show info=show inspect=show rm=delete remove=delete del=delete add=create new=create cat=read check=verify' options='-h --help' ;;
    ' ledger list') options='--state=open|in_recovery|importing|closed --bookie=@bookies --meta= --older-than= --match= --count --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' ledger show') options='--no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger create') options='-E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --digest=crc32c|crc32|mac|dummy --meta= --id=@ledgers --password-file=@files --dry-run --no-headers --query= -h --help' ;;
    ' ledger write') options='-E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --digest=crc32c|crc32|mac|dummy --meta= --id=@ledgers --entry-per=line|len|none|file --keep-open --ids --frame-bytes= --password-file=@files --dry-run --no-headers --query= -h --help' places='@ledgers @files...' ;;
    ' ledger read') options='--raw --entry-per=line|len|none|file --hex --unconfirmed --decode= --password-file=@files --no-headers --query= -h --help' places='@ledgers' ;;
    ' ledger tail') options='-f --follow -n= --from= --raw --entry-per=line|len|none|file --hex --decode= --password-file=@files --no-headers -h --help' places='@ledgers' ;;
    ' ledger delete') options='--undo-file=@files --accept-loss --dry-run --confirm= --no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger fence') options='--password-file=@files --dry-run --no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger recover') options='--password-file=@files --dry-run --no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger diagnose') options='--observe= --password-file=@files --no-headers --query= -h --help' places='@ledgers' ;;
    ' ledger verify') options='--sample= --seed= --rate= --bookie=@bookies --summary --password-file=@files --no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger replicas') options='--missing --heatmap --read --password-file=@files --no-headers --query= -h --help' places='@ledgers' ;;
    ' ledger owner') options='--also= --no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger export') options='--to=@files --no-headers --query= -h --help' places='@ledgers...' ;;
    ' ledger import') options='--new-ids -E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --dry-run --no-headers --query= -h --help' places='@files' ;;
    ' ledger lac') options='--password-file=@files --no-headers --query= -h --help' places='@ledgers' ;;
    ' ledger accept-loss') options='--lost-bookie=@bookies --dry-run --confirm= --no-headers --query= -h --help' places='@ledgers...' ;;
    ' log') verbs='write read tail truncate lag subscribers verify recover bind create list show delete' aliases='ls=list describe=show get=show info=show inspect=show rm=delete remove=delete del=delete add=create new=create cat=read check=verify' options='-h --help' ;;
    ' log write') options='--entry-per=line|len|none|file --txid= --take-over --wait= --max-outage= --accept-lost --compression=none|lz4 --ids -E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --namespace= --dry-run --no-headers --query= -h --help' places='@streams @files...' ;;
    ' log read') options='--from= --txid= --since= --subscriber= --no-commit --raw --entry-per=line|len|none|file --hex --namespace= --no-headers --query= -h --help' places='@streams' ;;
    ' log tail') options='-f --follow -F --retry -n= --from= --txid= --since= --subscriber= --no-commit --raw --entry-per=line|len|none|file --hex --namespace= --no-headers -h --help' places='@streams' ;;
    ' log truncate') options='--before= --older-than= --unread-too --namespace= --dry-run --confirm=@streams --no-headers --query= -h --help' places='@streams' ;;
    ' log lag') options='--max= --namespace= --no-headers --query= -w --watch --refresh= -h --help' places='@streams...' ;;
    ' log subscribers') options='--set= --forget= --namespace= --dry-run --no-headers --query= -h --help' places='@streams' ;;
    ' log verify') options='--namespace= --no-headers --query= -h --help' places='@streams' ;;
    ' log recover') options='--wait= --namespace= --dry-run --no-headers --query= -h --help' places='@streams' ;;
    ' log bind') options='--servers= --force --dry-run --no-headers --query= -h --help' places='-' ;;
    ' log create') options='--namespace= --dry-run --no-headers --query= -h --help' places='@streams...' ;;
    ' log list') options='--names --namespace= --no-headers --query= -w --watch --refresh= -h --help' places='-' ;;
    ' log show') options='--namespace= --no-headers --query= -h --help' places='@streams' ;;
    ' log delete') options='--namespace= --dry-run --confirm=@streams --no-headers --query= -h --help' places='@streams' ;;
    ' autorecovery') verbs='start on off status auditor audit delay list workers verify replicate' aliases='ls=list check=verify enable=on disable=off' options='-h --help' ;;
    ' autorecovery start') options='-c=@files --conf=@files --bookie-id= --set= -h --help' ;;
    ' autorecovery on') options='--dry-run --no-headers --query= -h --help' ;;
    ' autorecovery off') options='--dry-run --no-headers --query= -h --help' ;;
    ' autorecovery status') options='--no-headers --query= -w --watch --refresh= -h --help' ;;
    ' autorecovery auditor') options='--no-headers --query= -h --help' ;;
    ' autorecovery audit') options='--check=all|placement|replicas --dry-run --no-headers --query= -h --help' ;;
    ' autorecovery delay') options='--dry-run --no-headers --query= -h --help' places='-' ;;
    ' autorecovery list') options='--bookie=@bookies --count --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' autorecovery workers') options='--stuck-after= --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' autorecovery verify') options='--bookie=@bookies --clear-healthy --dry-run --no-headers --query= -h --help' places='@ledgers...' ;;
    ' autorecovery replicate') options='--rate= --ignore-space --dry-run --no-headers --query= -h --help' places='@ledgers...' ;;
    ' rack') verbs='show set delete check' aliases='list=show ls=show describe=show get=show info=show inspect=show rm=delete remove=delete del=delete verify=check' options='-h --help' ;;
    ' rack show') options='--no-headers --query= -w --watch --refresh= -h --help' ;;
    ' rack set') options='--group= --dry-run --no-headers --query= -h --help' places='- @bookies...' ;;
    ' rack delete') options='--dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' rack check') options='--min-racks= --policy= --no-headers --query= -h --help' ;;
    ' gc') verbs='status run pause resume accept-store release explain simulate' options='-h --help' ;;
    ' gc status') options='-c=@files --conf=@files --no-headers --query= -w --watch --refresh= -h --help' places='@bookies...' ;;
    ' gc run') options='-c=@files --conf=@files --all --minor --major --force --wait --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' gc pause') options='-c=@files --conf=@files --all --minor --major --deletions --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' gc resume') options='-c=@files --conf=@files --all --minor --major --deletions --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' gc accept-store') options='-c=@files --conf=@files --dry-run --no-headers --query= -h --help' ;;
    ' gc release') options='-c=@files --conf=@files --all --accept-loss --dry-run --confirm= --no-headers --query= -h --help' places='@bookies...' ;;
    ' gc explain') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --no-headers --query= -h --help' places='@entry_logs' ;;
    ' gc simulate') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --minor= --major= --no-headers --query= -h --help' ;;
    ' disk') verbs='list offline online' aliases='ls=list' options='-h --help' ;;
    ' disk list') options='--no-headers --query= -w --watch --refresh= -h --help' places='@bookies...' ;;
    ' disk offline') options='--reason= --force --dry-run --no-headers --query= -h --help' places='@bookies -' ;;
    ' disk online') options='--keep-data --force --dry-run --no-headers --query= -h --help' places='@bookies -' ;;
    ' scrub') verbs='status start pause resume' options='-h --help' ;;
    ' scrub status') options='-c=@files --conf=@files --no-headers --query= -w --watch --refresh= -h --help' places='@bookies...' ;;
    ' scrub start') options='-c=@files --conf=@files --all --rate= --wait --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' scrub pause') options='-c=@files --conf=@files --all --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' scrub resume') options='-c=@files --conf=@files --all --dry-run --no-headers --query= -h --help' places='@bookies...' ;;
    ' metadata') verbs='backup restore diff verify ls get tree stats check-migration repair-migration export import replace-bookie format' aliases='list=ls show=get describe=get info=get inspect=get check=verify' options='-h --help' ;;
    ' metadata backup') options='--to=@directories --keep= --skip-unreadable --dry-run --no-headers --query= -h --help' places='@files' ;;
    ' metadata restore') options='--only=ledger|cookie|racks|mark|setting|stream --ledger=@ledgers --stream=@streams --streams-under= --dry-run --no-headers --query= -h --help' places='-' ;;
    ' metadata diff') options='--no-headers --query= -h --help' places='- -' ;;
    ' metadata verify') options='--no-headers --query= -h --help' places='-' ;;
    ' metadata ls') options='--no-headers --query= -w --watch --refresh= -h --help' places='-' ;;
    ' metadata get') options='--raw --no-headers --query= -h --help' places='-' ;;
    ' metadata tree') options='--depth= --no-headers --query= -h --help' places='-' ;;
    ' metadata stats') options='--no-headers --query= -h --help' ;;
    ' metadata check-migration') options='--no-headers --query= -h --help' places='-' ;;
    ' metadata repair-migration') options='--assume-completed --dry-run --no-headers --query= -h --help' places='-' ;;
    ' metadata export') options='--no-headers --query= -h --help' places='@ledgers @files' ;;
    ' metadata import') options='--update --dry-run --no-headers --query= -h --help' places='@ledgers @files' ;;
    ' metadata replace-bookie') options='--rate= --max-ledgers= --dry-run --no-headers --query= -h --help' places='- -' ;;
    ' metadata format') options='--dry-run --confirm= --no-headers --query= -h --help' ;;
    ' undo') verbs='list show apply' aliases='ls=list describe=show get=show info=show inspect=show' options='-h --help' ;;
    ' undo list') options='--all --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' undo show') options='--no-headers --query= -h --help' places='-' ;;
    ' undo apply') options='--ledger=@ledgers --dry-run --no-headers --query= -h --help' places='-' ;;
    ' pulsar') verbs='topics show why orphans missing' aliases='describe=show get=show info=show inspect=show' options='-h --help' ;;
    ' pulsar topics') options='--also= --no-headers --query= -w --watch --refresh= -h --help' places='-' ;;
    ' pulsar show') options='--also= --no-headers --query= -h --help' places='-' ;;
    ' pulsar why') options='--also= --no-headers --query= -h --help' places='-' ;;
    ' pulsar orphans') options='--wait= --older= --also= --no-others --trust-shards --no-headers --query= -h --help' ;;
    ' pulsar missing') options='--wait= --also= --no-headers --query= -h --help' ;;
    ' bench') verbs='write read tail bookie journal smoke compare' aliases='cat=read' options='-h --help' ;;
    ' bench write') options='--size= -n= --entries= --seconds= --rate= --outstanding= --batch= --ledgers= --warmup= --hdr-out=@files -E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --digest=crc32c|crc32|mac|dummy --keep --password-file=@files --no-headers --query= -h --help' ;;
    ' bench read') options='-n= --entries= --outstanding= --batch= --random --warmup= --hdr-out=@files --password-file=@files --no-headers --query= -h --help' places='@ledgers' ;;
    ' bench tail') options='--size= -n= --entries= --seconds= --rate= --lac-interval-ms= --warmup= --hdr-out=@files -E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --digest=crc32c|crc32|mac|dummy --password-file=@files --no-headers --query= -h --help' ;;
    ' bench bookie') options='--size= -n= --entries= --seconds= --outstanding= --warmup= --digest=crc32c|crc32|mac|dummy --no-headers --query= -h --help' places='@bookies' ;;
    ' bench journal') options='--size= --outstanding= -n= --entries= --seconds= --alignment= --no-headers --query= -h --help' places='@directories' ;;
    ' bench smoke') options='--entries= -n= -E= --ensemble= -Q= --write-quorum= -A= -a= --ack-quorum= --no-headers --query= -h --help' ;;
    ' bench compare') options='--force --no-headers --query= -h --help' places='- -...' ;;
    ' exporter') options='--listen= --refresh= -h --help' ;;
    ' doctor') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --no-headers --query= -h --help' places='disk|net|time|conf|cookie|limits|tls...' ;;
    ' journal') verbs='replay list mark dump verify' aliases='ls=list check=verify' options='-h --help' ;;
    ' journal replay') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --skip-damaged --dry-run --no-headers --query= -h --help' ;;
    ' journal list') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories --records --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' journal mark') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories --no-headers --query= -h --help' ;;
    ' journal dump') options='-c=@files --conf=@files -j=@directories --journal=@directories --from= --ledger=@ledgers --entry= --payload=hex|text --password-file=@files --no-headers --query= -h --help' places='@journals' ;;
    ' journal verify') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories --password-file=@files --no-headers --query= -h --help' places='@journals...' ;;
    ' entrylog') verbs='live list show dump verify extract' aliases='ls=list describe=show get=show info=show inspect=show check=verify' options='-h --help' ;;
    ' entrylog live') options='-c=@files --conf=@files -l=@directories --ledgers=@directories --no-headers --query= -h --help' places='@entry_logs' ;;
    ' entrylog list') options='-c=@files --conf=@files -l=@directories --ledgers=@directories --no-headers --query= -w --watch --refresh= -h --help' ;;
    ' entrylog show') options='-c=@files --conf=@files -l=@directories --ledgers=@directories --no-headers --query= -h --help' places='@entry_logs' ;;
    ' entrylog dump') options='-c=@files --conf=@files -l=@directories --ledgers=@directories --ledger=@ledgers --entry= --from= --to= --payload=hex|text --password-file=@files --no-headers --query= -h --help' places='@entry_logs' ;;
    ' entrylog verify') options='--all -c=@files --conf=@files -l=@directories --ledgers=@directories --password-file=@files --no-headers --query= -h --help' places='@entry_logs...' ;;
    ' entrylog extract') options='--ledger=@ledgers --entry= --to=@files --entry-per=line|len|none|file --whole --digest=crc32c|crc32|mac|dummy -c=@files --conf=@files -l=@directories --ledgers=@directories --password-file=@files -h --help' places='@entry_logs' ;;
    ' index') verbs='show stats verify convert compact rebuild' aliases='describe=show get=show info=show inspect=show check=verify' options='-h --help' ;;
    ' index show') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --entries= --master-key --no-headers --query= -h --help' places='@ledgers' ;;
    ' index stats') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --no-headers --query= -h --help' ;;
    ' index verify') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --ledger=@ledgers --only=ledgers|locations --no-headers --query= -h --help' ;;
    ' index convert') options='--to=db|interleaved|sorted -c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --dry-run --no-headers --query= -h --help' ;;
    ' index compact') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --dry-run --no-headers --query= -h --help' ;;
    ' index rebuild') verbs='files locations ledgers' options='-h --help' ;;
    ' index rebuild files') options='-c=@files --conf=@files -l=@directories --ledgers=@directories -i=@directories --index=@directories --password-file=@files --dry-run --no-headers --query= -h --help' places='@ledgers...' ;;
    ' index rebuild locations') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --directory=@directories --skip-damaged --dry-run --no-headers --query= -h --help' ;;
    ' index rebuild ledgers') options='-c=@files --conf=@files -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --directory=@directories --skip-damaged --dry-run --no-headers --query= -h --help' ;;
    ' cookie') verbs='list show diff create update delete generate rename' aliases='ls=list describe=show get=show info=show inspect=show rm=delete remove=delete del=delete add=create new=create' options='-h --help' ;;
    ' cookie list') options='--no-headers --query= -w --watch --refresh= -h --help' ;;
    ' cookie show') options='--dir=@directories --raw --no-headers --query= -h --help' places='@bookies' ;;
    ' cookie diff') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --no-headers --query= -h --help' places='@bookies' ;;
    ' cookie create') options='--file=@files --dry-run --no-headers --query= -h --help' places='@bookies' ;;
    ' cookie update') options='--file=@files --dry-run --no-headers --query= -h --help' places='@bookies' ;;
    ' cookie delete') options='--dry-run --no-headers --query= -h --help' places='@bookies' ;;
    ' cookie generate') options='-c=@files --conf=@files -p= --port= -j=@directories --journal=@directories -l=@directories --ledgers=@directories -i=@directories --index=@directories --bookie-id= --advertised-address= --set= --instance-id= --to=@files -h --help' ;;
    ' cookie rename') options='-c=@files --conf=@files --dry-run --no-headers --query= -h --help' places='- -' ;;
    ' context') verbs='list use add accept set show rm' aliases='ls=list describe=show get=show info=show inspect=show delete=rm remove=rm del=rm create=add new=add' options='-h --help' ;;
    ' context list') options='--no-headers --query= -w --watch --refresh= -h --help' ;;
    ' context use') options='--dry-run -h --help' places='@contexts' ;;
    ' context add') options='--protect --client-conf=@files --ca=@files --cert=@files --key=@files --use --replace --dry-run -h --help' places='@contexts -' ;;
    ' context accept') options='--dry-run -h --help' places='@contexts -' ;;
    ' context set') options='--dry-run -h --help' places='@contexts -...' ;;
    ' context show') options='--no-headers --query= -h --help' places='@contexts' ;;
    ' context rm') options='--dry-run -h --help' places='@contexts...' ;;
    ' repl') options='-e= --execute= --stop-on-error --keep-going -h --help' places='@files' ;;
    ' explain') options='--no-headers --query= -h --help' places='-' ;;
    ' generate') verbs='grafana alerts image systemd launcher compose k8s' options='-h --help' ;;
    ' generate grafana') options='--to=@directories --dry-run --no-headers --query= -h --help' ;;
    ' generate alerts') options='--job= --to=@directories --dry-run --no-headers --query= -h --help' ;;
    ' generate image') options='--image= --to=@directories --dry-run --no-headers --query= -h --help' places='-' ;;
    ' generate systemd') options='-c=@files --conf=@files --user= --data=@directories --journal=@directories --memory= --to=@directories --dry-run --no-headers --query= -h --help' places='-' ;;
    ' generate launcher') options='--to=@directories --dry-run --no-headers --query= -h --help' ;;
    ' generate compose') options='-n= --bookies= --image= --memory= --to=@directories --dry-run --no-headers --query= -h --help' places='-' ;;
    ' generate k8s') options='-n= --bookies= --image= --storage= --memory= --to=@directories --dry-run --no-headers --query= -h --help' ;;
    ' debug') verbs='decode bundle' options='-h --help' ;;
    ' debug decode') options='-k=frame|record|entry|ledger|cookie|bookie|racks|mark|lock|check|layout --kind=frame|record|entry|ledger|cookie|bookie|racks|mark|lock|check|layout --payload=hex|text --no-headers --query= -h --help' places='-' ;;
    ' debug bundle') options='-c=@files --conf=@files --log=@files --unit= --since= --to=@files --no-headers --query= -h --help' ;;
    ' shell') verbs='listbookies bookieinfo whatisinstanceid cookie_get clusterinfo endpointinfo initnewcluster deleteledger metaformat nukeexistingcluster cookie_create cookie_update cookie_delete cookie_generate updatecookie listledgers ledgermetadata readledger readlog readlogmetadata activeledgers readjournal lastmark listfilesondisc ledger convert-to-db-storage convert-to-interleaved-storage rebuild-db-ledger-locations-index rebuild-db-ledgers-index check-db-ledgers-index localconsistencycheck regenerate-interleaved-storage-index-file initbookie bookieformat simpletest bookiesanity recover decommissionbookie updateledgers updateBookieInLedger autorecovery whoisauditor triggeraudit forceauditchecks lostbookierecoverydelay listunderreplicated queryautorecoverystatus help' options='-conf=@files -localbookie= -ledgeridformat=hex|long|uuid -entryformat=hex|string --java-exit --java-log=bookkeeper|pulsar -h --help' ;;
    ' shell listbookies') options='-rw --readwrite -ro --readonly -a --all -h --hostnames --help' ;;
    ' shell bookieinfo') options='-h --help' ;;
    ' shell whatisinstanceid') options='-h --help' ;;
    ' shell cookie_get') options='-h --help' places='@bookies' ;;
    ' shell clusterinfo') options='-h --help' ;;
    ' shell endpointinfo') options='-b=@bookies --bookieid=@bookies -h --help' ;;
    ' shell initnewcluster') options='-h --help' ;;
    ' shell deleteledger') options='-l=@ledgers --ledgerid=@ledgers -f --force -h --help' ;;
    ' shell metaformat') options='-n --nonInteractive -f --force -h --help' ;;
    ' shell nukeexistingcluster') options='-p= --zkledgersrootpath= -i= --instanceid= -f --force -h --help' ;;
    ' shell cookie_create') options='-cf=@files --cookie-file=@files -h --help' places='@bookies' ;;
    ' shell cookie_update') options='-cf=@files --cookie-file=@files -h --help' places='@bookies' ;;
    ' shell cookie_delete') options='-h --help' places='@bookies' ;;
    ' shell cookie_generate') options='-j= --journal-dirs= -l= --ledger-dirs= -o=@files --output-file=@files -ix= --index-dirs= -i= --instance-id= --output=table|wide|json|jsonl|yaml|csv|name -h --help' places='@bookies' ;;
    ' shell updatecookie') options='-b=hostname|ip --bookieId=hostname|ip -e --expandstorage -l --list -d= --delete= -h --help' ;;
    ' shell listledgers') options='-m --meta -bookieid=@bookies -h --help' ;;
    ' shell ledgermetadata') options='-l=@ledgers --ledgerid=@ledgers -dumptofile=@files -restorefromfile=@files -update -h --help' ;;
    ' shell readledger') options='-l=@ledgers --ledgerid=@ledgers -fe= --firstentryid= -le= --lastentryid= -m --msg -r --force-recovery -b=@bookies --bookie=@bookies -h --help' ;;
    ' shell readlog') options='-m --msg -l=@ledgers --ledgerid=@ledgers -e= --entryid= -sp= --startpos= -ep= --endpos= -h --help' places='@entry_logs' ;;
    ' shell readlogmetadata') options='-h --help' places='@entry_logs' ;;
    ' shell activeledgers') options='-l=@entry_logs --logId=@entry_logs -t= -h --help' ;;
    ' shell readjournal') options='-dir=@directories -m --msg -h --help' places='@files' ;;
    ' shell lastmark') options='-h --help' ;;
    ' shell listfilesondisc') options='-txn --journal -log --entrylog -idx --index -h --help' ;;
    ' shell ledger') options='-m --meta -h --help' places='@ledgers' ;;
    ' shell convert-to-db-storage') options='-h --help' ;;
    ' shell convert-to-interleaved-storage') options='-h --help' ;;
    ' shell rebuild-db-ledger-locations-index') options='-h --help' ;;
    ' shell rebuild-db-ledgers-index') options='-h --help' ;;
    ' shell check-db-ledgers-index') options='-h --help' ;;
    ' shell localconsistencycheck') options='-h --help' ;;
    ' shell regenerate-interleaved-storage-index-file') options='-l= --ledgerIds= -dryRun -password= -b64password= -h --help' ;;
    ' shell initbookie') options='-h --help' ;;
    ' shell bookieformat') options='-n --nonInteractive -f --force -d --deleteCookie -h --help' ;;
    ' shell simpletest') options='-e= --ensemble= -w= --writeQuorum= -a= --ackQuorum= -n= --numEntries= -h --help' ;;
    ' shell bookiesanity') options='-e= --entries= -t= -h --help' ;;
    ' shell recover') options='-q --query -dr --dryrun -f --force -l=@ledgers --ledger=@ledgers -sk --skipOpenLedgers -d --deleteCookie -sku --skipUnrecoverableLedgers -rate= --replicationRate= --quiet -h --help' places='-' ;;
    ' shell decommissionbookie') options='-bookieid=@bookies -h --help' ;;
    ' shell updateledgers') options='-b=hostname|ip --bookieId=hostname|ip -s= --updatespersec= -r= --maxOutstandingReads= -l= --limit= -p= --printprogress= -h --help' ;;
    ' shell updateBookieInLedger') options='-sb=@bookies --srcBookie=@bookies -db=@bookies --destBookie=@bookies -s= --updatespersec= -r= --maxOutstandingReads= -l= --limit= -p= --printprogress= -h --help' ;;
    ' shell autorecovery') options='-e --enable -d --disable -h --help' ;;
    ' shell whoisauditor') options='-h --help' ;;
    ' shell triggeraudit') options='-h --help' ;;
    ' shell forceauditchecks') options='-calc --checkallledgerscheck -ppc --placementpolicycheck -rc --replicascheck -h --help' ;;
    ' shell lostbookierecoverydelay') options='-g --get -s= --set= -h --help' ;;
    ' shell listunderreplicated') options='-mr=@bookies --missingreplica=@bookies -emr=@bookies --excludingmissingreplica=@bookies -pmr --printmissingreplica -prw --printreplicationworkerid -c --onlydisplayledgercount -l=hex|long|uuid --ledgeridformatter=hex|long|uuid -h --help' ;;
    ' shell queryautorecoverystatus') options='-h --help' ;;
    ' shell help') options='-h --help' places='-' ;;
    ' completion') options='-h --help' places='bash|zsh|fish' ;;
    ' man') options='--to=@directories -h --help' places='-...' ;;
    ' version') options='--no-headers --query= -h --help' ;;
    esac
    options+=' -o=table|wide|json|jsonl|yaml|csv|name --output=table|wide|json|jsonl|yaml|csv|name --columns= --sort= --filter= --limit= -C=@contexts --context=@contexts -u= --metadata-uri= -c=@files --conf=@files --proxy-url= --timeout= -y --yes --no-input --read-only --read-migrated -q --quiet -v --verbose --color=auto|always|never'
}

_bkctl_takes() { # OPTION: does it take a value? sets values
    local option
    for option in $options; do
        if [[ $option == "$1="* ]]; then
            values=${option#*=}
            return 0
        fi
    done
    return 1
}

_bkctl_offer() { # WORD...: those that begin like the word at the cursor
    local word
    for word in "$@"; do
        [[ $word == "$cur"* ]] && COMPREPLY+=("$word")
    done
}

_bkctl_files() { # f or d
    local IFS=$'\n'
    COMPREPLY+=($(compgen "-$1" -- "$cur"))
    compopt -o filenames 2>/dev/null
}

_bkctl_offer_values() { # VALUES
    local value what
    case $1 in
    @files) _bkctl_files f ;;
    @directories) _bkctl_files d ;;
    @*)
        while IFS=$'\t' read -r value what; do
            _bkctl_offer "$value"
        done < <("${words[0]}" __values "${1#@}" "${words[@]}" 2>/dev/null)
        case $1 in @journals | @entry_logs) _bkctl_files f ;; esac
        ;;
    *) _bkctl_offer ${1//|/ } ;;
    esac
}

_bkctl() {
    local IFS=$' \t\n' words=() cur word i joined='' path='' place=0 expect='' ended=''
    local verbs options places aliases alias values=''
    COMPREPLY=()
    for ((i = 0; i <= COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        if [[ $i -gt 0 && ($joined || $word == [:=]*) ]]; then
            words[${#words[@]}-1]+=$word
        else
            words+=("$word")
        fi
        [[ $word == *[:=] ]] && joined=1 || joined=''
    done
    cur=${words[${#words[@]}-1]}
    words[0]=${words[0]/#\~/$HOME}

    _bkctl_node ''
    for ((i = 1; i < ${#words[@]} - 1; i++)); do
        word=${words[i]}
        if [[ $expect ]]; then
            expect=''
        elif [[ $word == -- ]]; then
            ended=1
        elif [[ $word == -?* && ! $ended ]]; then
            [[ $word != *=* ]] && _bkctl_takes "$word" && expect=1
        elif [[ $verbs ]]; then
            for alias in $aliases; do
                [[ $alias == "$word="* ]] && word=${alias#*=}
            done
            path+=" $word"
            _bkctl_node "$path"
        else
            place=$((place + 1))
        fi
    done

    if [[ $expect ]]; then
        _bkctl_offer_values "$values"
    elif [[ $cur == --*=* && ! $ended ]]; then
        _bkctl_takes "${cur%%=*}" && cur=${cur#*=} && _bkctl_offer_values "$values"
    elif [[ $cur == -* && ! $ended ]]; then
        for word in $options; do
            _bkctl_offer "${word%%=*}"
        done
    elif [[ $verbs ]]; then
        _bkctl_offer $verbs
    else
        for word in $places; do # the one at this place, or the last if that may be repeated
            values=${word%...}
            [[ $place -eq 0 || $word == *... ]] && break
            values='' place=$((place - 1))
        done
        _bkctl_offer_values "${values#-}"
    fi
    if [[ $cur == *:* && $COMP_WORDBREAKS == *:* ]]; then
        COMPREPLY=("${COMPREPLY[@]#"${cur%"${cur##*:}"}"}")
    fi
}

complete -F _bkctl bkctl
