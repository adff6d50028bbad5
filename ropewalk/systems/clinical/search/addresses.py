"""Postal addresses in the standard form of USPS Publication 28, so that two spellings of one address are equal.

    12 North Mill Street, Apartment 4        12 n mill st # 4
    12 North Street                          12 north st          a directional that is the street's name stays
    12 Court Street                          12 court st          so does the first of two suffixes

Not given:  what needs the Postal Service's files, such as a missing suffix or another name of a street.
Checked by: tests/systems/clinical/test_matching.py
"""

import re
from itertools import pairwise
from typing import Final
from unicodedata import normalize

from ropewalk.systems.clinical.fhir.index_entries import normal


def _abbreviations(table: str) -> dict[str, str]:
    rows = [re.split("[=,]", each) for each in table.split()]
    return {spelling: row[0] for row in rows for spelling in row}


_SUFFIXES: Final = _abbreviations("""
    aly=alley anx=annex,anex arc=arcade ave=avenue,av,aven,avn byu=bayou bch=beach bnd=bend blf=bluff blfs=bluffs
    btm=bottom blvd=boulevard,boul,boulv br=branch brg=bridge brk=brook brks=brooks bg=burg bgs=burgs byp=bypass
    cp=camp cyn=canyon cpe=cape cswy=causeway ctr=center,centre,cntr ctrs=centers cir=circle,circ,crcl cirs=circles
    clf=cliff clfs=cliffs clb=club cmn=common cmns=commons cor=corner cors=corners crse=course ct=court cts=courts
    cv=cove cvs=coves crk=creek cres=crescent crst=crest xing=crossing xrd=crossroad xrds=crossroads curv=curve
    dl=dale dm=dam dv=divide dr=drive,drv drs=drives est=estate ests=estates expy=expressway,expw ext=extension,extn
    exts=extensions fls=falls fry=ferry fld=field flds=fields flt=flat flts=flats frd=ford frds=fords frst=forest
    frg=forge frgs=forges frk=fork frks=forks ft=fort fwy=freeway,frwy gdn=garden gdns=gardens gtwy=gateway gln=glen
    glns=glens grn=green grns=greens grv=grove grvs=groves hbr=harbor hbrs=harbors hvn=haven hts=heights
    hwy=highway,hiway hl=hill hls=hills holw=hollow inlt=inlet is=island iss=islands isle=isles jct=junction
    jcts=junctions ky=key kys=keys knl=knoll knls=knolls lk=lake lks=lakes lndg=landing ln=lane lgt=light lgts=lights
    lf=loaf lck=lock lcks=locks ldg=lodge loop=loops mnr=manor mnrs=manors mdw=meadow mdws=meadows ml=mill mls=mills
    msn=mission mtwy=motorway mt=mount mtn=mountain mtns=mountains nck=neck orch=orchard oval=ovl opas=overpass
    park=parks,prk pkwy=parkway,parkways,pky,pkway psge=passage path=paths pike=pikes pne=pine pnes=pines pl=place
    pln=plain plns=plains plz=plaza pt=point pts=points prt=port prts=ports pr=prairie radl=radial rnch=ranch
    rpd=rapid rpds=rapids rst=rest rdg=ridge rdgs=ridges riv=river rd=road rds=roads rte=route shl=shoal shls=shoals
    shr=shore shrs=shores skwy=skyway spg=spring spgs=springs spur=spurs sq=square,sqr sqs=squares sta=station,stn
    stra=stravenue strm=stream st=street,str,strt sts=streets smt=summit ter=terrace,terr trwy=throughway trce=trace
    trak=track trfy=trafficway trl=trail,trails tunl=tunnel tpke=turnpike upas=underpass un=union uns=unions
    vly=valley vlys=valleys via=viaduct vw=view vws=views vlg=village vlgs=villages vl=ville vis=vista walk=walks
    way=wy wl=well wls=wells
""")
"""The street suffixes of appendix C1, with their most common spellings."""

_UNITS: Final = _abbreviations("""
    #=apartment,apt,suite,ste,unit bsmt=basement bldg=building dept=department fl=floor frnt=front hngr=hangar,hanger
    lbby=lobby lot lowr=lower ofc=office ph=penthouse pier rear rm=room side slip spc=space stop trlr=trailer
    uppr=upper
""")
"""The secondary unit designators of appendix C2. The three for which people write `#` count as that."""

_DIRECTIONALS: Final = _abbreviations(
    "n=north e=east s=south w=west ne=northeast nw=northwest se=southeast sw=southwest"
)
_ORDINALS: Final = _abbreviations(
    "1st=first 2nd=second 3rd=third 4th=fourth 5th=fifth 6th=sixth 7th=seventh 8th=eighth 9th=ninth 10th=tenth"
)

_PHRASES: Final = (
    (re.compile(r"\b(?:post office|p ?o) box (?:# )?0*"), "po box "),
    (re.compile(r"^(?:rural route|r ?r|rfd|rd) (?:# )?0*(?=\d)"), "rr "),
    (re.compile(r"^(?:highway contract(?: route)?|star route|hc) (?:# )?0*(?=\d)"), "hc "),
    (re.compile(r"\b(?:hwy|hiway) (?=\d)"), "highway "),
    (re.compile(r"\b(?:rt|rte) (?=\d)"), "route "),
    (re.compile(r"\b(?:(?:county|cnty) (?:road|rd)|cr) (?=\d)"), "county road "),
)
"""Post office boxes, rural routes and numbered highways."""

_WORD: Final = re.compile(r"#|[^\s,#]+")
_FRACTIONAL: Final = re.compile(r"\s*(\d+)(?:[\s-]+(\d/\d)\b|[\s-]*([¼½¾]))")
"""A house number with a fraction, such as 12 1/2."""

_ZIP_4: Final = re.compile(r"([0-9]{5})[- ]?[0-9]{4}")
_CHARS_MAX: Final = 256


def standard_street(lines: str) -> str:
    """Return a delivery address line in the standard form, in lowercase and without punctuation."""
    if len(lines) > _CHARS_MAX:
        return lines
    number: list[str] = []
    if house := _FRACTIONAL.match(lines):
        fraction = normalize("NFKD", house[2] or house[3]).replace("\N{FRACTION SLASH}", "/")
        number, lines = [f"{house[1]}-{fraction}"], lines[house.end() :]
    text = " ".join([*number, *map(normal, _WORD.findall(lines))])
    for phrase, standard in _PHRASES:
        text = phrase.sub(standard, text)
    words = [_ORDINALS.get(each, each) for each in text.split()]
    end = next((at for at in range(2, len(words)) if _begins_unit(words[at:])), len(words))
    # The sign adds nothing in Suite #3, but is a designator of its own in Bldg 2 #4.
    pairs = pairwise(["", *words[end:]])
    unit = [_UNITS.get(each, each) for before, each in pairs if each != "#" or before not in _UNITS]
    return " ".join([*words[:1], *_street(words[1:end]), *unit])


def standard_postal_code(code: str) -> str:
    """Return a postal code without punctuation, and a ZIP+4 code without its last four digits."""
    return found[1] if (found := _ZIP_4.fullmatch(code.strip())) else normal(code)


def _begins_unit(words: list[str]) -> bool:
    # In North Front Street, the designator is a name.
    return words[0] in _UNITS and _SUFFIXES.keys().isdisjoint(words[1:])


def _street(words: list[str]) -> list[str]:
    """Abbreviate the directionals and the suffix, as long as a word is left for the street's name."""
    ending: list[str] = []
    for table in (_DIRECTIONALS, _SUFFIXES):
        if len(words) > 1 and words[-1] in table:
            words, ending = words[:-1], [table[words[-1]], *ending]
    if len(words) > 1:
        words = [_DIRECTIONALS.get(words[0], words[0]), *words[1:]]
    return words + ending
