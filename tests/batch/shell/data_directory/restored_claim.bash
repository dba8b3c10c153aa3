trap 'piecework server --shutdown' EXIT
piecework run claim.yaml writer.yaml
piecework server --start
piecework apply -f claim.yaml -f writer.yaml
piecework wait writer
piecework store backup backup
piecework server --shutdown
mv ../data ../lost

export PIECEWORK_DATA_DIR=$HOME/restored
piecework store restore backup
equals row <"$(echo ../restored/claims/*/data/private/table)"
piecework image import ../../layout
piecework server --start
piecework apply -f reader.yaml
piecework wait reader
piecework logs job/reader | equals row
